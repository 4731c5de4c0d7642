"""A small language that describes a cluster's disks and the verdict expected for them.

Each member has one line, such as ``m1 db 90 log 1-100``. Entry N writes revision N.

- ``gone``: the member has no files. ``denied``: reading them is not permitted.
- ``db N``: the db is at entry N. ``revision R`` and ``index I`` override its revision and consistent index. ``moved N
  WHY`` and ``refuted WHY`` set its alignment with the WAL.
- ``log A-B``: the WAL has entries A to B. Its options are ``terms 1:2,95:3`` (first index and term), ``commit C``,
  ``hole H``, ``end cut``, ``blank``, ``born T``, ``id N``, ``voters 1,2``, ``learners 3`` and ``forced N`` (the member
  is the only voter from entry N on).
- ``alive R@I``: the member reports a leader, revision R and applied index I.

Other lines describe the cluster:

- ``fork 80: m1 | m2 m3``: the WALs have different entries from index 80 on, although their terms match.
- ``snapshot N``: a snapshot was saved at revision N.
- ``compared 40: m1 a | m2 b``: the hash of each member's records up to revision 40.
- ``seen N``: the cluster once served revision N.

The rule's letter and the verdict follow ``=>``. Each later line must appear in the verdict's text, unless it starts
with ``code``. Such a line lists codes expected from the rule, the findings or the loss of the best source.
"""

import dataclasses
import shlex
from dataclasses import dataclass

from requorum.survey.evidence.model import (
    Comparison,
    DbEvidence,
    Fork,
    LiveEvidence,
    MemberEvidence,
    MemberValue,
    Survey,
    Unknown,
    WalAlignment,
)
from requorum.verdict.decide import decide
from requorum.verdict.model import Verdict

from .evidence import GONE, THREE, alive, db, log, member, peers, snapshot, survey, voters

DENIED = Unknown(code="denied", unknown="/d/member/snap/db: Permission denied")


@dataclass(frozen=True)
class Script:
    """A parsed script: the evidence and the expected verdict."""

    evidence: Survey
    rule: str
    kind: str
    expected: tuple[str, ...]


def parse(text: str) -> Script:
    """Parse a script."""
    before, _, after = text.partition("=>")
    members: list[MemberEvidence] = []
    forks: list[Fork] = []
    compared: list[Comparison] = []
    snapshots, seen = [], 0
    for line in filter(None, (line.strip() for line in before.splitlines())):
        first, _, rest = line.partition(" ")
        if first == "fork":
            index, _, groups = rest.partition(":")
            split = tuple(tuple(part.split()) for part in groups.split("|"))
            forks.append(Fork(index=int(index), term=2, groups=split))
        elif first == "compared":
            revision, _, hashes = rest.partition(":")
            pairs = [part.split() for part in hashes.split("|")]
            values = tuple(MemberValue(member=name, value=value) for name, value in pairs)
            compared.append(Comparison.records(revision, values))
        elif first == "snapshot":
            snapshots.append(snapshot(int(rest), peers(*THREE)))
        elif first == "seen":
            seen = int(rest)
        else:
            members.append(_member(int(first[1:]), shlex.split(rest)))
    head, *expected = [line.strip() for line in after.strip().splitlines()]
    rule, _, kind = head.partition(" ")
    evidence = dataclasses.replace(
        survey(*members, snapshots=snapshots),
        forks=tuple(forks),
        compared=tuple(compared),
        logs_compared=True,
        seen_revision=seen,
    )
    return Script(evidence=evidence, rule=rule, kind=kind, expected=tuple(expected))


def _member(number: int, words: list[str]) -> MemberEvidence:
    member_db: DbEvidence | None = None
    member_wal = None
    live: LiveEvidence | None = None
    tokens = iter(words)
    options: dict[str, str] = {}
    for word in tokens:
        if word in ("gone", "blank", "denied"):
            options[word] = word
        elif word in ("moved",):
            options[word] = f"{next(tokens)} {next(tokens)}"
        else:
            options[word] = next(tokens)
    voter_ids = tuple(int(part) for part in options.get("voters", "1,2,3").split(","))
    learners = tuple(int(part) for part in options["learners"].split(",")) if "learners" in options else ()
    member_id = int(options.get("id", number))
    if "db" in options:
        at = int(options["db"])
        member_db = db(
            at, revision=int(options.get("revision", -1)), of=peers(*voter_ids, *learners, learners=learners)
        )
        if "index" in options:
            member_db = dataclasses.replace(member_db, consistent_index=int(options["index"]))
        if "moved" in options:
            index, why = options["moved"].split(" ", 1)
            member_db = dataclasses.replace(member_db, footing=WalAlignment(kind="moved", index=int(index), why=why))
        if "refuted" in options:
            member_db = dataclasses.replace(
                member_db, footing=WalAlignment(kind="refuted", index=0, why=options["refuted"])
            )
    forced = ((int(options["forced"]), (member_id,)),) if "forced" in options else ()
    if "log" in options:
        first, _, last = options["log"].partition("-")
        pairs = [part.split(":") for part in options["terms"].split(",")] if "terms" in options else []
        member_wal = log(
            member_id,
            int(last),
            first=int(first),
            terms=[(int(a), int(b)) for a, b in pairs],
            commit=int(options.get("commit", -1)),
            hole=int(options.get("hole", 0)),
            end=options.get("end", "clean"),
            sets=voters((0, voter_ids), *forced, learners=learners),
        )
        blank = "blank" in options
        member_wal = dataclasses.replace(
            member_wal,
            blank=blank,
            founders=voter_ids,
            born_term=int(options.get("born", 1)),
            possible_writes=() if blank else member_wal.possible_writes,
            peers=peers(*voter_ids, *learners, learners=learners),
        )
    if "alive" in options:
        revision, _, index = options["alive"].partition("@")
        live = dataclasses.replace(
            alive(member_id),
            revision=int(revision),
            raft_index=int(index),
            applied_index=int(index),
            members=peers(*voter_ids, *learners, learners=learners),
        )
    unknown = DENIED if "denied" in options else GONE
    return member(number, member_db or unknown, member_wal or unknown, live=live, of=THREE)


def verdict_text(verdict: Verdict) -> str:
    """Return the text of the verdict's summary, proof and findings, and of the loss of its best source."""
    loss = [text for source in verdict.sources[:1] for text in (*source.loss.why, source.loss.unproven)]
    findings = [f"{finding.subject}: {finding.text}" for finding in verdict.findings]
    return "\n".join([verdict.summary, *verdict.proof, *loss, *findings])


def codes(verdict: Verdict) -> set[str]:
    """Return the codes of the verdict's rule, its findings and the loss of its best source."""
    loss = [code for source in verdict.sources[:1] for code in (source.loss.unproven_code, source.loss.unknown_code)]
    return {verdict.rule_code, *loss, *(finding.code for finding in verdict.findings)}


def assert_verdict(text: str) -> None:
    """Assert that a script's evidence produces its expected verdict."""
    script = parse(text)
    verdict = decide(script.evidence)
    output = verdict_text(verdict)
    assert (verdict.rule, verdict.kind) == (script.rule, script.kind), output
    for line in script.expected:
        if line.startswith("code "):
            assert set(line.split()[1:]) <= codes(verdict), codes(verdict)
        else:
            assert line in output, output
