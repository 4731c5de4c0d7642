"""A shutdown, a startup and maintenance, for people."""

from collections.abc import Iterable, Mapping, Sequence

from requorum import errors
from requorum.abridge import abridged, abridged_warnings
from requorum.cli import next_command, options
from requorum.cli.render import common as render
from requorum.cli.terminal import console
from requorum.evidence.shutdown_record import PowerOff
from requorum.procedures.model import Plan
from requorum.procedures.shutdown import waves
from requorum.reasons import reasons_of
from requorum.reports.power import Maintenance, Measured, Shutdown, Startup
from requorum.reports.survey import SurveyAndVerdict
from requorum.run.engine import runbook
from requorum.shellwords import quote
from requorum.verdict.cluster.shutdown_record import when


def plan(planned: Plan, *, commands: bool = False) -> None:
    """What was found, and what will be done."""
    out = console.console()
    out.print(
        console.styled((planned.cluster, "bold"), f": {planned.summary if planned.phases else 'shut down already'}")
    )
    if commands:
        console.say(*runbook.as_text(planned).splitlines())
    for number, phase in enumerate(() if commands else planned.phases, 1):
        who = ", ".join(step.who for step in phase.steps if step.who)
        out.item(f"{number:2}. ", phase.title + (f" ({who})" if who else ""))
    if planned.kind == "shutdown" and planned.power.poweroff:
        _power_off(planned, commands=commands)
    for line in () if commands else runbook.hook_lines(planned):
        console.say(line)
    _remarks(abridged_warnings(reasons_of(planned)))


def _power_off(planned: Plan, *, commands: bool) -> None:
    """The machines go off after the run's last phase, one group after another."""
    for number, hosts in enumerate(waves(planned), len(planned.phases) + 1):
        console.console().item(f"{number:2}. ", f"power off the machines ({abridged(hosts)})")
        if commands:
            console.say(*(f"    [{quote(host)}] systemctl poweroff --ignore-inhibitors" for host in hosts))


def shutdown(turns: Iterable[Shutdown], output: str, where: Sequence[str]) -> int:
    """How far each cluster came; returns the exit code, and raises StoppedMidway where something may still run."""
    every = []
    for done in turns:
        every.append(done)
        if options.for_programs(output):
            render.data(done, output, [done.run])
        else:
            _shutdown(done)
    if not options.for_programs(output):
        console.say(f"to bring it back: {next_command.typed('startup', *where)}")
    if left := [f"{part.host}: {part.why}" for done in every for part in done.left]:
        raise errors.StoppedMidway(
            "; ".join(dict.fromkeys(left)),
            changed="no member's data was changed; what could be stopped is stopped",
            hint=(
                "requorum shutdown --force tries again (with --hold, nothing can restart etcd), requorum "
                "startup switches everything back on"
            ),
        )
    return errors.DONE_WITH_WARNINGS if any(done.warnings for done in every) else errors.DONE


def _shutdown(done: Shutdown) -> None:
    certificate = done.certificate
    state = "is shut down in part" if done.left else "was shut down already" if done.already else "is shut down"
    _headline(f"{done.cluster} {state}", done.warnings)
    _facts(
        _certified(certificate, done.already)
        if certificate
        else {"disks": "not read: there is no power-off certificate"}
    )
    boot = "fenced: no boot starts it" if certificate and certificate.held else "what is enabled starts by itself"
    _facts(
        {
            "going off": f"{abridged(done.off)} (no longer answering)" if done.off else "",
            "goes last": done.last and f"{done.last}, this machine, in a few seconds",
            "on waking": "nothing starts by itself" if done.suspend else "",
            "next boot": boot if certificate and not done.suspend else "",
        }
    )
    _remarks(abridged_warnings(reasons_of(done)), done.notes)
    if done.safe:
        names = ", ".join(done.safe) if done.off else abridged(done.safe)  # name every host that --poweroff left on
        console.console().print(f"safe to {'suspend' if done.suspend else 'switch off'} now, in this order: {names}")


def _certified(certificate: PowerOff, earlier: bool) -> dict[str, str]:
    end = f"entry {certificate.index} (term {certificate.term})"
    at = "" if certificate.hash_revision == certificate.revision else f" at revision {certificate.hash_revision}"
    paths: dict[str, list[str]] = {}
    for host, _, path in (copy.partition(":") for copy in certificate.snapshots):
        paths.setdefault(path, []).append(host)
    return {
        "disks then" if earlier else "disks": f"the highest log ends at {end}"
        if certificate.doubts
        else f"every log ends at {end}, every db is sound",
        "data": f"revision {certificate.revision}" + (f", hash {certificate.hash}{at}" if certificate.hash else ""),
        "certified": f"{when(certificate)} by {certificate.by}",
        "snapshot": "; ".join(f"{path} on {', '.join(hosts)}" for path, hosts in paths.items()),
        "cordoned": abridged(certificate.cordoned),
    }


def not_started(judged: SurveyAndVerdict, output: str, where: Sequence[str]) -> None:
    """What a survey would say."""
    if options.for_programs(output):
        render.data(judged, output)
    else:
        leads_on = next_command.on_hosts(judged.survey, judged.verdict, where)
        render.survey_and_verdict(judged.survey, judged.verdict, explain=False, following=leads_on)


def startup(done: Startup, output: str) -> int:
    """What is back; returns the exit code."""
    if options.for_programs(output):
        render.data(done, output, [done.run])
    else:
        proof, certificate = done.proof, done.certificate
        _headline(f"{done.cluster} is up", done.warnings)
        same = f"up to revision {certificate.hash_revision}, the same hash as at the shutdown" if certificate else ""
        _facts(
            {
                "found": done.found,
                "etcd": f"{', '.join(row.member for row in proof.rows)}: revision {proof.revision}, hash {proof.hash}"
                if proof
                else "",
                "data": same if done.as_certified else "",
                "uncordoned": abridged(done.uncordoned),
                "cordoned": f"{abridged(done.left_cordoned)} (not by a shutdown)" if done.left_cordoned else "",
                "kept": f"copies of the disks, until requorum cleanup {done.recovery.run}" if done.recovery else "",
            }
        )
        _remarks(abridged_warnings(reasons_of(done)), done.notes)
    return errors.DONE_WITH_WARNINGS if done.warnings else errors.DONE


def dbs(found: Maintenance) -> None:
    """Their sizes, and what fills them."""
    out, sizes = console.console(), render.table("member", ">db size", ">in use", ">quota", "")
    for db in found.dbs:
        sizes.add_row(
            db.member,
            *map(render.size, (db.size, db.in_use)),
            render.size(db.quota) if db.quota > 0 else "-",
            "leader" * db.leader,
        )
    out.print(sizes, "")
    if found.usage:
        kinds = render.table("what fills it (about)", ">keys", ">live", ">history")
        for usage in found.usage:
            kinds.add_row(usage.kind, str(usage.keys), render.size(usage.live), render.size(usage.history))
        out.print(kinds, "")
    if found.alarms:
        out.print(console.styled((f"alarm {', '.join(found.alarms)}:", "bold red"), " etcd refuses every write"))
    _remarks(found.known_faults)


def measured(one: Measured) -> None:
    """An action that is done."""
    console.say(f"{one.action}: from {render.size(one.before)} to {render.size(one.after)} in {one.seconds:.1f} s")


def maintained(done: Maintenance) -> None:
    """The end of it."""
    if done.alarms and not done.alarms_left:
        console.console().print(console.styled(("the alarm is disarmed: etcd takes writes again", "green")))
    if done.snapshot:
        console.say(f"a snapshot from before: {done.snapshot}")
    _remarks(done.warnings)


def _headline(text: str, warnings: Sequence[str]) -> None:
    console.console().print()
    console.console().print(
        console.styled((f"{text}, with warnings", "bold yellow") if warnings else (text, "bold green"))
    )


def _facts(facts: Mapping[str, str]) -> None:
    for name, text in facts.items():
        if text.startswith("/"):  # a path is there to be copied
            console.say(f"  {name + ':':12}{text}")
        elif text:
            console.console().item(f"  {name + ':':12}", text)


def _remarks(warnings: Sequence[str], notes: Sequence[str] = ()) -> None:
    for note in notes:
        console.console().item("note: ", note)
    for warning in warnings:
        console.console().print(console.styled(("warning: ", "yellow"), warning))
