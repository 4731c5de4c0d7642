"""A plan as a person would carry it out by hand: the exact commands of each step."""

from dataclasses import replace

from requorum.procedures.model import Plan, Step, target_of
from requorum.run.engine import registry
from requorum.run.support.manual_commands import LOG_IN
from requorum.shellwords import Line, line, quote


def written_out(plan: Plan) -> Plan:
    """The plan with what stands for each step in a runbook; comments where a step only looks."""
    phases = tuple(
        replace(phase, steps=tuple(replace(step, commands=_commands(plan, step)) for step in phase.steps))
        for phase in plan.phases
    )
    return replace(plan, phases=phases)


def _commands(plan: Plan, step: Step) -> tuple[Line, ...]:
    return registry.of(step).by_hand(plan, target_of(plan, step))


def as_text(plan: Plan) -> str:
    """The whole plan as a runbook."""
    return "\n".join([*_phase_lines(plan, ()), *hook_lines(plan)])


def hook_lines(plan: Plan) -> list[str]:
    """List the hooks of a plan that was just made, with their commands."""
    lines = [
        _on(hook.run_on, line(*hook.command, note=f"{hook.name}, at most {hook.seconds} s")) for hook in plan.hooks
    ]
    return ["then, once the cluster is ready, the after-recovery hooks:", *lines] if lines else []


def rest_as_text(plan: Plan, done: tuple[str, ...]) -> list[str]:
    """The steps that are not done yet, phase by phase. The plan may come from a host, so its hooks are not quoted."""
    hooks = ["then, once the cluster is ready: the after_recovery commands of your inventory, in order"]
    return [*_phase_lines(plan, done), *(hooks if plan.hooks else ())]


def _phase_lines(plan: Plan, done: tuple[str, ...]) -> list[str]:
    lines = [_on("", LOG_IN)] if plan.auth_enabled else []
    for number, phase in enumerate(plan.phases, 1):
        steps = [step for step in phase.steps if step.id not in done]
        if not steps:
            continue
        lines.append(f"{number:2}. {phase.title}")
        for step in steps:
            lines += _step_lines(plan, step)
    return lines


def _step_lines(plan: Plan, step: Step) -> list[str]:
    host = plan.member(step.member).host if step.member else step.host
    return [_on(host, command) for command in _commands(plan, step)]


def _on(host: str, command: Line) -> str:
    """Label a command with its host. The label is quoted too, because it may be pasted along."""
    return f"    [{quote(host)}] {command}" if host else f"    {command}"
