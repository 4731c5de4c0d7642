"""Look, propose, ask, act and look again, until the cluster serves with all its members or the operator stops.

Invariants:

1. The guide chooses nothing. Every step is the value of :func:`requorum.plans.guidance.next_step.next_action`.
2. It changes hosts only by running the commands that it shows, each with its own confirmations.
"""

import contextlib
import copy
import time
from collections.abc import Sequence
from dataclasses import dataclass, replace

import click

from requorum.base import errors
from requorum.base.errors import Refused, RequorumError, Unreachable, UsageError
from requorum.base.messages.hint import Hint
from requorum.base.messages.phrases import join_names
from requorum.base.messages.suggestion import Suggestion, suggest
from requorum.base.shell import shellwords
from requorum.cli import options
from requorum.cli.guide import looking, prompts, screens
from requorum.cli.guide.looking import Look
from requorum.cli.render import guided
from requorum.cli.terminal import console, current_call, shown
from requorum.hosts import interrupts
from requorum.operations.hosts import HostSelection
from requorum.plans.guidance import next_step
from requorum.plans.guidance.actions import NO_ANSWERS, Action, Answers, Ask, Done, Fix, Run, Wait
from requorum.runs.state import lock
from requorum.verdict.checks import node
from requorum.verdict.model import Finding

PATIENCE_SECONDS = 30.0
"""How long the guide waits by itself for a member that is starting, before it asks the operator."""
_PAUSE_SECONDS = 1.0
_STOPPED = "stopped at your request"
_LEAVE_IT_DOWN = ("fence", "rollback")
_RECOVERIES = ("recover", "resume", "restore", "startup")
_CHECK_CODES = {"ok": errors.DONE, "warning": errors.DONE_WITH_WARNINGS, "critical": RequorumError.exit_code}


def guide(where: HostSelection) -> int:
    """Take the operator from an outage to a serving cluster, and return the exit code."""
    prompts.say("Nothing is changed until you confirm. Press Enter for the safe default.")
    with shown.remembering(), contextlib.closing(looking.Connected()) as connected:
        return _Guide(selected=prompts.ask_for_hosts(where), connected=connected).run()


@dataclass(slots=True, kw_only=True)
class _Guide:
    """The state of one ``on-call``.

    - ``ran``: the names of the commands that may have changed something.
    - ``warned``: whether any of them ended with a warning.
    - ``fixed_by_hand``: whether the operator has acted since the last recovery, which waits for the control plane.
    - ``used_rows``: the rows above the first screen.
    """

    selected: HostSelection
    connected: looking.Connected
    answers: Answers = NO_ANSWERS
    ran: tuple[str, ...] = ()
    warned: bool = False
    fixed_by_hand: bool = False
    used_rows: int = 1

    @property
    def where(self) -> HostSelection:
        where = looking.with_answers(self.selected, self.answers)

        def tell_and_count(text: str) -> None:
            if not shown.has(text):
                screen = console.console()
                self.used_rows += screen.count_rows(lambda: screen.print(text))
            where.tell(text)

        return replace(where, tell=tell_and_count)

    def run(self) -> int:
        look = self._survey()
        while True:
            look, action = self._propose(look)
            screens.print_other_failure(self.answers, action)
            if isinstance(action, Done):
                return self._finish(look)
            screens.print_proposal(self.where, look, action, lambda: self.used_rows)
            self.used_rows = 0
            following = self._take(action, look)
            if following is None:
                return self._stop(action, look)
            look = following

    # Look and propose

    def _survey(self) -> Look:
        self._show(suggest("survey", "--verify", *self.answers.choices.for_survey.args), again=False)
        while True:
            try:
                return looking.survey(self.where, self.answers, self.connected)
            except (Unreachable, Refused) as err:
                self.connected.close()
                # No host answers, or a chosen repair cannot be made. Without a survey, there is no next action.
                if isinstance(err, Refused) and err.code != "repair-refused":
                    raise
                screens.print_stopped_run(self.answers)
                if shown.is_new("no survey", err.message):
                    prompts.say(f"blocked: {err.message}", f"  fix: {err.hint}" if err.hint else "")
                if not prompts.wants_another_look():
                    err.message, err.hint = _STOPPED, self._how_to_continue()
                    raise self._with_changes(err) from None
                # The operator's fix may have removed the cause of the last command's failure too.
                self.answers, self.fixed_by_hand = self.answers.after_command(()), True

    def _propose(self, look: Look) -> tuple[Look, Action]:
        """Return the next action, with the look that it follows from. Only a check can end the guide."""
        deadline = time.monotonic() + PATIENCE_SECONDS
        while True:
            look = replace(look, now=replace(look.now, answers=self.answers))
            action = next_step.next_action(look.now)
            if isinstance(action, Done) and look.checked is None:
                look = looking.run_check(self.where, self.answers, self.connected)
            elif isinstance(action, Wait) and action.soon and time.monotonic() < deadline:
                time.sleep(_PAUSE_SECONDS)
                look = self._survey()
            elif isinstance(action, Run) and (refusal := looking.refusal_of(action, self.where, look)):
                self.answers = self.answers.after_command(action.args, refusal)
            else:
                return look, action

    def _look_after(self, command: str) -> Look:
        """Look at the result of a command. A check is enough if that shows nothing left to do."""
        if command not in _LEAVE_IT_DOWN and self.answers.failure is None:
            look = looking.run_check(self.where, self.answers, self.connected)
            if isinstance(next_step.next_action(look.now), Done):
                return look
        return self._survey()

    # Ask and act

    def _take(self, action: Run | Ask | Fix | Wait, look: Look) -> Look | None:
        """Ask the operator, and act on the reply. Return the next look, or None if the operator stops."""
        if isinstance(action, Run) and (not action.question or prompts.ask_yes_no(action.question)):
            return self._execute(action, look)
        if isinstance(action, Run):
            after = action.declined
        elif isinstance(action, Ask):
            after = prompts.reply_to(action, self.answers)
        else:
            self.connected.close()  # a helper container may be in the way of the fix
            after, self.fixed_by_hand = prompts.wait_for(action), True
        if after is None:
            return None
        before, self.answers = self.answers, after
        if not isinstance(action, Fix | Wait) and not looking.changes_the_survey(before, after):
            return look
        try:
            following = self._survey()
            if isinstance(action, Ask) and action.topic == "key":
                looking.require_opened_backup(look, following)
            return following
        except UsageError as err:
            if not isinstance(action, Ask):
                raise
            prompts.say(err.message, err.hint)  # the reply was a wrong path, key or address
            self.answers = before
            self.connected.close()
            return look

    def _execute(self, action: Run, look: Look) -> Look:
        name, args = action.args[0], self._show(suggest(*action.args), again=True)
        program = click.get_current_context().find_root().command
        failure = None
        if name != "recover":  # only that command takes the connections over
            self.connected.close()
        try:
            self.warned |= bool(program.main(list(args), prog_name="requorum", standalone_mode=False, obj=look))
        except RequorumError as err:
            if err.code == "not-confirmed":
                raise self._with_changes(err) from None
            failure = err
        self.connected.close()
        lock.declare_idle()
        if failure is None or failure.exit_code == errors.StoppedMidway.exit_code:
            self.ran += (name,)
        if failure is None and name in _RECOVERIES:
            self.fixed_by_hand = False
            self.answers = self.answers.after_recovery(tuple(host.name for host in look.now.survey.powered_off))
        if failure is None and action.done:
            self.answers, self.fixed_by_hand = action.done, True
        self.answers = self.answers.after_command(action.args, failure)
        try:
            interrupts.check()  # a signal that has stopped the command ends the guide too
            return self._look_after(name)
        except (RequorumError, KeyboardInterrupt) as err:
            if failure:
                raise failure from err
            prompts.say(f"The command finished, but the check failed: {str(err) or 'interrupted'}")
            prompts.say(f"Run `{self._complete(suggest('on-call')).command}` to look again.")
            raise click.exceptions.Exit(errors.DONE_WITH_WARNINGS) from None  # 1 would mean that nothing was changed

    def _complete(self, command: Suggestion) -> Suggestion:
        """Return a command with the options that select the hosts."""
        where = self.where
        if command.args[:1] in (("resume",), ("rollback",)) and not where.names_members:
            where = replace(where, inventory_path=where.inventory().path, typed=True)  # the run may be from elsewhere
        more = options.source_args(stores=where.stores, ignored_checks=where.ignored_checks)
        args = [*options.selection_args(where), *more]
        return current_call.CallOptions(args, foreign_runs=True).complete([command])[0]

    def _show(self, command: Suggestion, *, again: bool) -> Sequence[str]:
        """Print a command with the options that select the hosts, and return its arguments."""
        args = self._complete(command).args
        if again or shown.is_new(args[0]):
            screen, line = console.console(err=True), console.styled((f"$ {shellwords.requorum(*args)}", "cyan"))
            self.used_rows += screen.count_rows(lambda: screen.print(line, soft_wrap=True))
            screen.print(line, soft_wrap=True)
        return args

    # End

    def _finish(self, look: Look) -> int:
        """Print what the final check has found, and return the exit code."""
        assert look.checked is not None
        report, screen = look.checked.report, console.console()
        self._show(suggest("check", *replace(self.answers.choices, source="", snapshots=()).args), again=True)
        cause = look.now.verdict.cause
        broken = [it for it in report.findings if it.code in node.CHAIN and it.level != "info"] if cause else []
        guided.print_reminders(screen, [finding for finding in report.findings if finding not in broken])
        guided.print_fixes(screen, broken, None)
        not_ready = looking.wait_for_control_plane(self.where, look) if self.fixed_by_hand and not broken else []
        for problem in not_ready:
            screen.print(f"warning: {problem}")
        for host in look.now.survey.powered_off:
            if self.answers.fates.get(host.name) == "gone":
                screen.print(f"note: remove {host.name} from your list of hosts, and add a host in its place")
            else:
                screen.print(f"note: {host.name} is off; run on-call again when it is back")
        recovered = look.now.inventory if {*_RECOVERIES}.intersection(self.ran) else None
        if recovered and (step := next_step.after_recovery(recovered, self.where.stores)):
            console.print_lines(f"next: {self._complete(step).command}")
        outcome = "Done." if self.ran else "Nothing was changed."
        outcome += " A danger remains." if report.state == "critical" else " The cluster is serving."
        if not_ready or broken:
            outcome += " Kubernetes is not ready."
        elif self._is_kubernetes_starting(report.findings):
            outcome += " Kubernetes is not ready yet; if it stays so for two minutes, run on-call again."
        prompts.say(outcome + (" Run that check for details." if report.state != "ok" else ""))
        code = _CHECK_CODES[report.state] or (errors.DONE_WITH_WARNINGS if not_ready else errors.DONE)
        if not self.ran:
            return code
        # The check's code 1 would mean that nothing was changed.
        return errors.DONE_WITH_WARNINGS if code or self.warned else errors.DONE

    def _is_kubernetes_starting(self, findings: Sequence[Finding]) -> bool:
        if self.fixed_by_hand:
            return False  # the guide has waited for the control plane
        symptoms = {finding.code for finding in findings}.intersection(node.SYMPTOMS)
        if self.ran:
            symptoms.discard("node-not-ready")  # after any start, the Node is the last to be ready
        return bool(symptoms)

    def _stop(self, action: Run | Ask | Fix | Wait, look: Look) -> int:
        """End at the operator's request. Return the exit code if a quorum serves, and otherwise raise an error."""
        refusal = action.refusal if isinstance(action, Ask | Fix) else None
        if look.now.verdict.has_quorum and not (refusal and refusal.exit_code == errors.StoppedMidway.exit_code):
            outcome = "Stopped." if self.ran else "Nothing was changed."
            prompts.say(f"{outcome} The problem remains. A quorum serves, so do not restore.")
            return errors.DONE_WITH_WARNINGS if self.ran else RequorumError.exit_code
        err = copy.copy(refusal) if refusal else Refused("", code="not-confirmed")
        err.message, err.hint = _STOPPED, self._how_to_continue()
        if isinstance(action, Ask) and refusal and action.topic == "powered off":
            err.hint = refusal.advice
        err.leading = (self._complete(action.command),)
        raise self._with_changes(err)

    def _how_to_continue(self) -> Hint:
        return Hint("run ", self._complete(suggest("on-call")), " to continue")

    def _with_changes(self, err: RequorumError) -> RequorumError:
        """Return an error that also reports what the earlier commands have changed."""
        if err.exit_code != errors.StoppedMidway.exit_code:
            commands = join_names(dict.fromkeys(self.ran)) if self.ran else ""
            err.changed = f"the guide ran {commands}, and changed nothing else" if self.ran else "nothing was changed"
        if self.ran[-1:] == ("fence",):
            err.changed += "; etcd is still fenced"
        return err
