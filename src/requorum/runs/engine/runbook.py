"""Render a plan as a runbook: the exact commands to perform each step manually."""

from dataclasses import replace

from requorum.base.shell.shellwords import Line, comment, line, quote
from requorum.plans.model import Plan, Step, host_of, target_of
from requorum.runs.engine import registry
from requorum.runs.support.manual_commands import LOGIN_COMMENT


def with_commands(plan: Plan) -> Plan:
    """Return the plan with each step's runbook commands filled in. Some read-only steps have only comments."""
    phases = tuple(
        replace(phase, steps=tuple(replace(step, commands=_commands(plan, step)) for step in phase.steps))
        for phase in plan.phases
    )
    return replace(plan, phases=phases)


def _commands(plan: Plan, step: Step) -> tuple[Line, ...]:
    return registry.type_of(step).runbook_lines(plan, target_of(plan, step))


def as_text(plan: Plan) -> str:
    """Return the whole plan as a runbook."""
    return "\n".join([*_phase_lines(plan, ()), *hook_lines(plan)])


def hook_lines(plan: Plan) -> list[str]:
    """Return the runbook lines for the hooks of a new plan, including their commands."""
    lines = [
        _with_host_label(hook.run_on, line(*hook.command, note=f"{hook.name}, timeout {hook.seconds} s"))
        for hook in plan.hooks
    ]
    return ["once the cluster is ready, run the after-recovery hooks:", *lines] if lines else []


def remaining_lines(plan: Plan, done: tuple[str, ...]) -> list[str]:
    """Return the runbook lines for the steps that are not in ``done``.

    Hook commands are omitted, because the plan may have come from an untrusted host.
    """
    hooks = ["once the cluster is ready, run the after_recovery commands from your inventory, in order"]
    return [*_phase_lines(plan, done), *(hooks if plan.hooks else ())]


def _phase_lines(plan: Plan, done: tuple[str, ...]) -> list[str]:
    lines = [_with_host_label("", LOGIN_COMMENT)] if plan.auth_enabled else []
    if any(member.deployment.in_helper for member in plan.members):
        text = "run a member's commands in a pod or container with its volumes, with exec in place of ssh"
        lines.append(_with_host_label("", comment(text)))
    for number, phase in enumerate(plan.phases, 1):
        steps = [step for step in phase.steps if step.id not in done]
        if not steps:
            continue
        lines.append(f"{number:2}. {phase.title}")
        for step in steps:
            lines += [_with_host_label(host_of(plan, step), command) for command in _commands(plan, step)]
    return lines


def _with_host_label(host: str, command: Line) -> str:
    """Prefix a command with its host. The host is shell-quoted, because the operator may paste the whole line."""
    return f"    [{quote(host)}] {command}" if host else f"    {command}"
