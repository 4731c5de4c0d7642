"""Print reports as JSON or YAML, or as text and tables for an 80-column terminal."""

import io
import re
from collections.abc import Sequence
from typing import Any

import msgspec
from rich.table import Table
from ruamel.yaml import YAML
from ruamel.yaml.representer import RoundTripRepresenter

from requorum.cli import options
from requorum.cli.render import repeats
from requorum.cli.terminal import console
from requorum.evidence.model import DbEvidence, MemberEvidence, Survey, Unknown
from requorum.proof.prove import Proof
from requorum.verdict.checks.members import not_seen
from requorum.verdict.explain.rolled_back import full_loss_text
from requorum.verdict.explain.summary import Brief, brief
from requorum.verdict.model import Finding, Source, Verdict
from requorum.verdict.rules import facts_of, why_of

BEST = 3
"""So many sources are shown where there is nothing to choose."""
_LEVELS = {"danger": "bold red", "warning": "yellow", "info": ""}
_COLOURS = {"healthy": "green", "start as is": "green", "rebuild": "yellow", "replace members": "yellow"}


class _Representer(RoundTripRepresenter):
    """A YAML representer that quotes strings such as ``no``, ``1:30`` and ``0755``, which YAML 1.1 reads as other
    types.
    """

    def represent_scalar(self, tag: Any, value: Any, style: Any = None, anchor: Any = None) -> Any:
        if str(tag).endswith(":str") and re.fullmatch(r"(?i)y|n|yes|no|on|off|[-+]?[\d_:.]+", value):
            style = "'"
        return super().represent_scalar(tag, value, style, anchor)


def data(value: Any, how: str, names: Sequence[str] = ()) -> None:
    """Print ``value`` as JSON, as YAML or through a JSONPath template, or print ``names`` for the "name" format.

    IDs stay numeric, as in etcd's own JSON output.
    """
    if how == "name":
        console.document("".join(f"{console.printable(name)}\n" for name in names))
        return
    if how.startswith(options.JSONPATH):
        from requorum.cli import jsonpath

        console.document(jsonpath.filled(how.removeprefix(options.JSONPATH), msgspec.to_builtins(value)))
        return
    json = msgspec.json.format(msgspec.json.encode(value), indent=2).decode()
    if how == "json":
        console.document(console.escaped(json) + "\n")
        return
    buffer = io.StringIO()
    yaml = YAML()
    yaml.Representer = _Representer
    yaml.default_flow_style = False
    yaml.allow_unicode = all(line.isprintable() for line in json.split("\n"))
    yaml.dump(msgspec.to_builtins(value), buffer)
    console.document(buffer.getvalue())


def table(*columns: str, gap: int = 2) -> Table:
    """Return an empty borderless table. A column whose name starts with ``>`` is right-aligned."""
    result = Table(box=None, pad_edge=False, header_style="bold", padding=(0, gap, 0, 0))
    for name in columns:
        result.add_column(name.lstrip(">"), justify="right" if name.startswith(">") else "left", overflow="fold")
    return result


def survey_and_verdict(
    survey: Survey,
    verdict: Verdict,
    *,
    wide: bool = False,
    explain: bool = True,
    following: str = "",
    needs: str = "",
    named: Source | None = None,
) -> None:
    """The verdict with what it means, what was surveyed and found, and what the cluster can be rebuilt from. ``explain``: with
    the proof; ``following``: the command that leads on; ``needs``: what it would be refused for; ``named``: the
    source that the operator has chosen."""
    out = console.console()
    _verdict(verdict, brief(survey, verdict, named), following, needs)
    states = [
        repeats.is_news(("member", one.name), (one.status is not None, _files(survey, one))) for one in survey.members
    ]
    if any(states):
        out.print()
        out.print(_members(survey, wide=wide))
    for snapshot in survey.snapshots:
        what = snapshot.db.unknown if isinstance(snapshot.db, Unknown) else f"revision {snapshot.db.revision}"
        where = f"{snapshot.host}:{snapshot.path} (found)" if snapshot.found and snapshot.host else snapshot.path
        if repeats.is_news(("snapshot", where), what):
            out.print(f"snapshot {where}: {what}")
    if news := [finding for finding in verdict.findings if repeats.is_news(finding)]:
        out.print()
        findings(sorted(news, key=lambda finding: list(_LEVELS).index(finding.level)))
    listed = (
        verdict.sources and verdict.kind not in ("healthy", "replace members") and (explain or verdict.start is None)
    )
    if listed and repeats.is_news("sources", [(source.id, source.revision, source.loss) for source in verdict.sources]):
        out.print()
        shown = verdict.sources if explain or verdict.kind == "undecided" else verdict.sources[:BEST]
        out.print(_sources(survey, shown))
        if len(shown) < len(verdict.sources):
            out.print(f"   and {len(verdict.sources) - len(shown)} more")
    if explain:
        out.print()
        for fact, others in facts_of(verdict.rule_code):
            out.item("- ", fact + (f" (so not rule {', '.join(others)})" if others else ""))
        for line in (f"rule {verdict.rule}: {why_of(verdict.rule_code)}", *verdict.proof):
            out.item("- ", line)
    elif verdict.proof and repeats.is_news("why"):
        out.print("", "why: the same with --explain", sep="\n")


def findings(found: Sequence[Finding], *, named: bool = False) -> None:
    """A line for each; what goes for several members is said once. ``named``: with what an inventory calls a warning."""
    subjects: dict[tuple[str, str], list[str]] = {}
    for finding in found:
        name = f" [{finding.name}]" if named and finding.name and finding.level == "warning" else ""
        subjects.setdefault((finding.level, finding.text + name), []).append(finding.subject)
    for (level, text), who in subjects.items():
        console.console().print(
            console.styled((f"{level}: ", _LEVELS[level]), f"{', '.join(dict.fromkeys(who))}: {text}")
        )


def _verdict(verdict: Verdict, short: Brief, following: str, needs: str) -> None:
    """What to do, what is lost, how sure that is, how old the data is, what is missing."""
    out = console.console()
    if not repeats.is_news("verdict", (verdict.kind, short.what, short.loss, short.sure, short.because)):
        out.print("The verdict is unchanged.")
        return
    out.print(console.styled("verdict: ", (verdict.kind, f"bold {_COLOURS.get(verdict.kind, 'red')}")))
    if following and not verdict.refusal:
        out.print(console.styled("  type: ", (following, "bold")), soft_wrap=True)
    out.item("  what: ", short.what)
    if short.loss:
        out.item("  loss: ", console.styled((short.loss, "bold")))
    out.item("  sure: ", console.styled((short.sure, "bold"), f": {short.because}"))
    if short.age:
        out.item("  age:  ", short.age)
    if verdict.refusal:
        needs = "; ".join(filter(None, [f"refused: {verdict.refusal}", verdict.refusal_hint]))
    if needs:
        out.item("  need: ", console.styled((needs, "yellow")))


def _members(survey: Survey, *, wide: bool) -> Table:
    columns = ["member", "state", ">log term/index", ">db revision", ">replayed to", "files"]
    made = table(*columns, *(("data dir", "member id") if wide else ()))
    for member in survey.members:
        made.add_row(*_member_row(survey, member), *(_wide(member) if wide else ()))
    return made


def _wide(member: MemberEvidence) -> tuple[str, str]:
    own = f"{member.wal.member_id:x}" if member.wal else "?"
    return member.data_dir, own


def _member_row(survey: Survey, member: MemberEvidence) -> list[str]:
    running = member.known_process is not None and member.known_process.running
    running = running or member.status is not None
    log = f"{member.wal.last_term}/{member.wal.last_index}" if member.wal else "-"
    db = str(member.readable_db.revision) if member.readable_db else "-"
    replayed = "-"
    if member.replay:
        replayed = str(member.replay.revision) if not member.replay.doubts else f"<= {member.replay.revision}"
    return [
        member.name,
        "running" if running else "unknown" if not_seen(survey, member) else "stopped",
        log,
        db,
        replayed,
        _files(survey, member),
    ]


def _files(survey: Survey, member: MemberEvidence) -> str:
    if not_seen(survey, member):
        return "not read" if member.reachable else "not reached"
    words = []
    for name, part in (("log", member.log), ("db", member.db)):
        if isinstance(part, Unknown):
            words.append(f"no {name}")
        elif part.faults:
            words.append(f"{name} damaged")
        elif isinstance(part, DbEvidence) and not part.sound:
            words.append("db lacks revisions")
    return ", ".join(words) or "sound"


def _sources(survey: Survey, sources: Sequence[Source]) -> Table:
    made = table("", "source", ">revision", "loss")
    for number, source in enumerate(sources, 1):
        about = "" if source.revision_exact else "<= "
        made.add_row(str(number), source.id, f"{about}{source.revision}", full_loss_text(survey, source))
    return made


def rows(found: Proof, *, wide: bool = False) -> None:
    """Print the member status table, in the style of ``etcdctl endpoint status``."""
    wide_columns = ("endpoint", ">revision", "learner") if wide else ()
    status_table = table(
        "member", "id", "version", ">db size", "leader", ">term", ">index", ">applied", "errors", *wide_columns
    )
    for row in found.rows:
        cells = [row.member, row.id, row.version, size(row.db_size), str(row.leader).lower()]
        cells += [str(row.term), str(row.index), str(row.applied), "; ".join(row.errors)]
        status_table.add_row(*cells, *((row.endpoint, str(row.revision), str(row.learner).lower()) if wide else ()))
    console.console().print(status_table)


def proof(found: Proof, *, wide: bool = False) -> None:
    """Print the result of verifying a cluster: the status table, the common revision and hash, and any warnings."""
    screen = console.console()
    rows(found, wide=wide)
    if found.hash:
        screen.print(
            f"every member is at revision {found.revision} with hash {found.hash}; cluster ID {found.cluster_id}"
        )
    for warning in found.warnings:
        screen.print(console.styled(("warning: ", "yellow"), warning))
    for note in found.notes:
        screen.print(f"note: {note}", soft_wrap=True)


def size(count: int) -> str:
    """Format a byte count with a decimal unit, such as "135 kB"."""
    value = float(count)
    for unit in ("B", "kB", "MB", "GB"):
        if value < 1000 or unit == "GB":
            return f"{value:.0f} {unit}" if unit == "B" or value >= 10 else f"{value:.1f} {unit}"
        value /= 1000
    raise AssertionError
