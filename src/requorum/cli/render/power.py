"""Print the plans and reports of ``shutdown``, ``startup`` and ``maintain``."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace

from requorum.base import errors
from requorum.base.messages.long_lists import abridged, abridged_warnings, group_subjects
from requorum.base.messages.reasons import reasons_of
from requorum.base.shell import shellwords
from requorum.base.shell.shellwords import quote
from requorum.cli import options
from requorum.cli.render import common as render
from requorum.cli.render.verdict import print_verdict
from requorum.cli.terminal import console
from requorum.cli.terminal.current_call import CallOptions
from requorum.features.power.plans.shutdown import power_off_groups
from requorum.plans.choices import Choices
from requorum.plans.guidance import next_step
from requorum.plans.guidance.actions import Answers, Situation
from requorum.plans.model import Plan
from requorum.reports.power import Maintenance, MaintenanceAction, Shutdown, Startup
from requorum.reports.survey import SurveyAndVerdict
from requorum.runs.engine import runbook
from requorum.survey.evidence.shutdown_record import ShutdownRecord
from requorum.verdict.cluster.shutdown_record import format_time


def print_plan(planned: Plan, *, commands: bool = False) -> None:
    """Print a shutdown or startup plan: its phases or, with ``commands``, its full runbook."""
    screen = console.console()
    screen.print(
        console.styled((planned.cluster, "bold"), f": {planned.summary if planned.phases else 'already shut down'}")
    )
    if commands:
        console.print_lines(*runbook.as_text(planned).splitlines())
    for number, phase in enumerate(() if commands else planned.phases, 1):
        targets = ", ".join(step.who for step in phase.steps if step.who)
        screen.item(f"{number:2}. ", phase.title + (f" ({targets})" if targets else ""))
    if planned.kind == "shutdown" and planned.power.poweroff:
        _print_power_off(planned, commands=commands)
    for line in () if commands else runbook.hook_lines(planned):
        console.print_lines(line)
    _print_remarks(abridged_warnings(reasons_of(planned)))


def _print_power_off(planned: Plan, *, commands: bool) -> None:
    """Print the order in which the hosts are powered off at the end of a shutdown."""
    for number, hosts in enumerate(power_off_groups(planned), len(planned.phases) + 1):
        console.console().item(f"{number:2}. ", f"power off the machines ({abridged(hosts)})")
        if commands:
            console.print_lines(*(f"    [{quote(host)}] systemctl poweroff --ignore-inhibitors" for host in hosts))


def report_shutdown(reports: Iterable[Shutdown], output: str, host_args: Sequence[str]) -> int:
    """Print each cluster's shutdown report, and return the exit code.

    Raises StoppedMidway if a service may still be running.
    """
    printed = []
    for report in reports:
        printed.append(report)
        if options.is_machine_readable(output):
            render.print_data(report, output, [report.run])
        else:
            _print_shutdown(report)
    if not options.is_machine_readable(output):
        console.print_lines(f"run `{shellwords.requorum('startup', *host_args)}` to start the cluster again")
    if failures := [f"{part.host}: {part.why}" for report in printed for part in report.left]:
        raise errors.StoppedMidway(
            "; ".join(dict.fromkeys(failures)),
            changed="the shutdown is incomplete; no member's data was changed",
            hint=(
                "run `requorum shutdown --force` to try again (add --hold to prevent etcd from "
                "restarting), or `requorum startup` to start the cluster"
            ),
        )
    return errors.DONE_WITH_WARNINGS if any(report.warnings for report in printed) else errors.DONE


def _print_shutdown(report: Shutdown) -> None:
    record = report.certificate
    state = "is partly shut down" if report.left else "was already shut down" if report.already else "is shut down"
    _print_headline(f"{report.cluster} {state}", report.warnings)
    _print_facts(
        _record_facts(record, report.already) if record else {"disks": "not read, so no shutdown record was written"}
    )
    if backup := report.backup:
        tested = "test restore passed" if backup.verified else "not verified"
        _print_facts({"backup": f"{backup.id} in {', '.join(backup.stores)} ({tested})"})
    boot = (
        "the cluster is fenced and will not start" if record and record.held else "enabled services start automatically"
    )
    _print_facts(
        {
            "power off": f"{abridged(report.off)} (no longer responding)" if report.off else "",
            "last host": report.last and f"{report.last} (this machine) powers off in a few seconds",
            "on resume": "the cluster will not start automatically" if report.suspend else "",
            "next boot": boot if record and not report.suspend else "",
        }
    )
    _print_remarks(abridged_warnings(reasons_of(report)), report.notes)
    if report.safe:
        names = (
            ", ".join(report.safe) if report.off else abridged(report.safe)
        )  # name every host that --poweroff left on
        console.console().print(f"safe to {'suspend' if report.suspend else 'power off'} now, in this order: {names}")


def _record_facts(record: ShutdownRecord, earlier: bool) -> dict[str, str]:
    end = f"entry {record.index} (term {record.term})"
    hash_suffix = "" if record.hash_revision == record.revision else f" at revision {record.hash_revision}"
    copies = group_subjects((host, path) for host, _, path in (copy.partition(":") for copy in record.snapshots))
    return {
        "last seen" if earlier else "disks": f"the most up-to-date WAL ends at {end}"
        if record.doubts
        else f"every WAL ends at {end}, and every db is intact",
        "data": f"revision {record.revision}" + (f", hash {record.hash}{hash_suffix}" if record.hash else ""),
        "recorded": f"{format_time(record)} by {record.by}",
        "snapshot": "; ".join(f"{path} on {hosts}" for hosts, path in copies),
        "cordoned": abridged(record.cordoned),
    }


def print_refused_startup(judged: SurveyAndVerdict, output: str, host_args: Sequence[str], choices: Choices) -> None:
    """Print the survey and verdict that explain why a startup was refused."""
    now = Situation(survey=judged.survey, verdict=judged.verdict, answers=Answers(choices=choices))
    steps = CallOptions(host_args).complete([next_step.next_action(now).command])
    if options.is_machine_readable(output):
        render.print_data(replace(judged, next=steps), output)
    else:
        print_verdict(judged.survey, judged.verdict, explain=False, following=steps[0].line)


def report_startup(report: Startup, output: str) -> int:
    """Print a startup report, and return the exit code."""
    if options.is_machine_readable(output):
        render.print_data(report, output, [report.run])
    else:
        proof, record = report.proof, report.certificate
        _print_headline(f"{report.cluster} is up", report.warnings)
        hash_note = f"the hash at revision {record.hash_revision} matches the shutdown record" if record else ""
        _print_facts(
            {
                "found": report.found,
                "etcd": f"{', '.join(row.member for row in proof.rows)}: revision {proof.revision}, hash {proof.hash}"
                if proof
                else "",
                "data": hash_note if report.as_certified else "",
                "uncordoned": abridged(report.uncordoned),
                "cordoned": f"{abridged(report.left_cordoned)} (unrelated to the shutdown)"
                if report.left_cordoned
                else "",
                "kept": f"backups of the members' data; run `requorum cleanup {report.recovery.run}` to delete them"
                if report.recovery
                else "",
            }
        )
        _print_remarks(abridged_warnings(reasons_of(report)), report.notes)
    return errors.DONE_WITH_WARNINGS if report.warnings else errors.DONE


def print_db_usage(report: Maintenance) -> None:
    """Print the db sizes, a breakdown of their contents, and any alarms or known etcd bugs."""
    screen, sizes = console.console(), render.new_table("member", ">db size", ">in use", ">quota", "")
    for db in report.dbs:
        sizes.add_row(
            db.member,
            *map(render.format_size, (db.size, db.in_use)),
            render.format_size(db.quota) if db.quota > 0 else "-",
            "leader" * db.leader,
        )
    screen.print(sizes, "")
    if report.usage:
        kinds = render.new_table("contents (estimated)", ">keys", ">live", ">history")
        for usage in report.usage:
            kinds.add_row(
                usage.kind, str(usage.keys), render.format_size(usage.live), render.format_size(usage.history)
            )
        screen.print(kinds, "")
    if report.alarms:
        screen.print(
            console.styled((f"alarm {', '.join(report.alarms)}:", "bold red"), " etcd is rejecting all writes")
        )
    _print_remarks(report.known_faults)


def print_measurement(measurement: MaintenanceAction) -> None:
    """Print a completed maintenance action, with its duration and the db size before and after."""
    console.print_lines(
        f"{measurement.action}: from {render.format_size(measurement.before)} to {render.format_size(measurement.after)} "
        f"in {measurement.seconds:.1f} s"
    )


def print_maintenance(report: Maintenance) -> None:
    """Print the outcome of the maintenance: the alarm state, the snapshot path and any warnings."""
    if report.alarms and not report.alarms_left:
        console.console().print(console.styled(("the alarm is disarmed, and etcd accepts writes again", "green")))
    if report.snapshot:
        console.print_lines(f"snapshot taken before the maintenance: {report.snapshot}")
    _print_remarks(abridged_warnings(reasons_of(report)))


def _print_headline(text: str, warnings: Sequence[str]) -> None:
    console.console().print()
    console.console().print(
        console.styled((f"{text}, with warnings", "bold yellow") if warnings else (text, "bold green"))
    )


def _print_facts(facts: Mapping[str, str]) -> None:
    for name, text in facts.items():
        if text.startswith("/"):  # keep the path easy to copy
            console.print_lines(f"  {name + ':':12}{text}")
        elif text:
            console.console().item(f"  {name + ':':12}", text)


def _print_remarks(warnings: Sequence[str], notes: Sequence[str] = ()) -> None:
    for note in notes:
        console.console().item("note: ", note)
    for warning in warnings:
        console.console().print(console.styled(("warning: ", "yellow"), warning))
