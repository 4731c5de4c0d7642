"""Add reason codes to JSON saved by requorum 0.1.0 and 0.2.0.

The patterns match the text that those releases wrote, so they must not change when a message is reworded. Unmatched
text gets the code ``unspecified``, which every decision treats as the worst case.
"""

import re
from collections.abc import Callable, Sequence
from typing import Any

Json = dict[str, Any]
Patterns = Sequence[tuple[str, str]]
"""Pairs of a reason code and a regular expression for the old messages that map to it. The first match wins."""

UNSPECIFIED = "unspecified"

_UNKNOWN: Patterns = (
    ("unreachable", r"^unreachable: |cannot be reached|the connection dropped"),
    ("denied", r"ermission denied|Operation not permitted"),
    ("io-error", r"Input/output error|cannot be read at byte"),
    ("no-python", r"there is no Python on its host|needs a Python there"),
    ("not-running", r"^it is not running$"),
    ("no-answer", r"^it runs, but "),
    ("skipped", r"^(not looked for|plain data dirs come without one|only a few pages were read; --verify reads all)$"),
    ("changed", r"changes it faster than|while it was read$|changed meanwhile$"),
    (
        "undetermined",
        (
            r"^(there is no (db to replay|log that can)|the db (is damaged|cannot be read)$|at which entry the data|"
            r"the data of the db goes beyond|the log does not reach back to the db|no log (to compare|is beside)|"
            r"no entry of its log can)"
        ),
    ),
    ("absent", r"^$|: (No such file or directory|no WAL file in it)$"),
    ("empty", r": the file is empty$|^it is empty: etcd made it"),
    (
        "invalid",
        (
            r": (no valid meta page|it is compressed|a bbolt file, but none|larger than any db|a log of etcd 2|"
            r"it was begun anew|Is a directory$|Not a directory$)"
        ),
    ),
)

_WAL_REFUSAL: Patterns = (
    ("wal-truncated-by-etcd", r"^etcd has cut it: "),
    ("snap-missing", r"^no \.snap file can be used"),
    ("wal-starts-after-snap", r"^the log does not reach back to the \.snap file"),
    ("wal-metadata-missing", r"^the log names no cluster or no vote"),
    ("wal-gap", r"^entries are missing behind index"),
    ("snap-ahead-of-db", r"^the newest \.snap file \(index"),
    ("db-ahead-of-wal", r"^it would swallow writes"),
    ("wal-damaged", r" is damaged at byte "),
)

_WARNING: Patterns = (
    # In plans. The capture group is the subject, which must match the subject of the current warning.
    ("loss-unproven", r"^that nothing else was lost is not proven: "),
    ("divergent-writes-lost", r"^lost: "),
    ("seen-revision-lost", r"^revision \d+ was served once"),
    ("source-chosen-undecided", r"^the disks do not tell which of them is right: you chose (.+?), and what only"),
    ("source-chosen-over-start", r"^you chose to rebuild from (.+?), which comes to revision"),
    ("source-chosen-over-best", r"^you chose (.+?), which comes to revision"),
    ("v2-keys-dropped", r" are not carried over: no db holds them$"),
    ("revision-not-bumped", r"^the revision is not raised with etcd |^etcdutl \S* cannot raise the revision"),
    ("minor-upgrade", r"^(.+?): etcd \S+ would start on data of "),
    ("member-stays-fenced", r"^(.+?) stays fenced until it is replaced: "),
    ("member-off", r"^(.+?) is off: replace it when it is back"),
    ("member-dropped", r"^(.+?) is off and no member of the rebuilt cluster"),
    ("member-excluded", r"^(.+?) takes no part \("),
    ("member-left-out", r"^(.+?) was left out, and (?:votes already|is a member that does not run)"),
    ("member-removed-only", r"^(.+?) is removed only, and the cluster"),
    ("member-not-started", r"^(.+?) and its host were not started \("),
    ("data-not-compared", r"^(.+?): no log ties it to the others any more"),
    ("initial-cluster-outdated", r"^the other members' configuration still names (.+?) in initial-cluster"),
    ("control-plane-not-stopped", r"^(.+?): what runs there is not stopped \("),
    ("nodes-cordoned", r"^the shutdown of .+ cordoned .+: requorum startup uncordons them$"),
    # In the plans of shutdowns and startups.
    ("cluster-unhealthy", r"^the cluster is not healthy: "),
    ("host-not-stopped", r"^what runs on (.+?) is not stopped: |^(.+?) was left out: what runs there was not stopped"),
    ("member-not-stopped", r"^(.+?) is a member, and was not looked at|^how (.+?) runs is not understood"),
    ("restart-would-fail", r"^(.+?): it runs, but would not start again"),
    ("no-space", r"^(.+?) has no room for a snapshot beside"),
    ("cluster-not-stopped", r"^the cluster (.+?) is on .+ too, and was not seen to be stopped|^not stopped: "),
    ("cluster-not-started", r"^the cluster (.+?) is on these hosts too, and does not run"),
    ("certificate-expiring", r"^(.+?): certificate .+ is valid until \S+ only"),
    ("config-changed", r"^(.+?)'s configuration has changed since its start"),
    ("member-change-in-progress", r"^a member change is under way"),
    ("upgrade-in-progress", r"^an upgrade may be under way"),
    ("rollout-in-progress", r"^a rollout is under way"),
    ("worker-unreachable", r"^the worker (.+?) cannot be reached"),
    ("checks-incomplete", r"^not everything was checked: "),
    ("nodes-not-in-inventory", r"^only the inventory's hosts are switched off"),
    ("no-kubernetes", r"^--drain and --kubeconfig are for Kubernetes"),
    ("host-left-out", r"^(.+?) was left out: type requorum startup again"),
    (
        "shutdown-record-ignored",
        r"copy of the power-off certificate is gone$|power-off certificate .+: it does not count$",
    ),
    # In the results of steps.
    ("member-behind", r"^(.+?) is behind: it has applied entry"),
    ("member-not-serving", r"^members that do not serve: "),
    ("members-differ", r"^the members differ"),
    ("members-not-compared", r"^the members were not (?:compared|found to agree): "),
    ("peer-url-changed", r"^the cluster knows (.+?) under the peer URL|^the others would look for (.+?) at "),
    ("peer-url-updated", r"^(.+?) did not join while the cluster knew it at"),
    ("quota-freed", r"^a db had used up its quota|^a NOSPACE alarm came back with the data and was disarmed"),
    ("alarm-active", r"^alarms stand: |^alarm \S|^a NOSPACE alarm stands|^the NOSPACE alarm could not"),
    ("client-still-writing", r"^a client wrote until etcd stopped"),
    ("snapshot-not-saved", r"^no snapshot was put on the hosts"),
    ("snapshot-not-verified", r"^the snapshot was not read in full on (.+)"),
    ("nodes-not-cordoned", r"^not every node was cordoned|^no node is cordoned: "),
    ("nodes-not-drained", r"^(?:no|not every) node was drained|^(.+?) was not drained in time"),
    ("nodes-not-checked", r"^the nodes were not looked at"),
    ("node-not-ready", r"^node (.+?) is not back"),
    ("workloads-not-checked", r"^the workloads were not looked at"),
    ("pods-not-ready", r"^not all pods are ready"),
)

_DANGER: Patterns = (
    # Matched against the text after the subject.
    ("member-dir-renamed", r"^its data is in .+; etcd looks for "),
    ("v2-keys", r": they are in no db, so a rebuild or a snapshot does not hold them"),
    ("open-files-displaced", r"^its etcd \(pid \d+\) runs on files in|^the files of its etcd \(pid \d+\) were deleted"),
    ("data-moved", r"^its data dir .+ holds no data, but "),
    ("leftover-ahead", r"\. That is more than its data dir holds\. "),
    ("run-unfinished", r"^run \S+ of requorum is half done"),
    ("db-contradicted", r"^its db contradicts what is checked: "),
    ("divergent-timeline", r" writes in it \(a member started with --force-new-cluster\?"),
    ("certificate-expired", r"^certificate .+ expired \S+ days ago"),
    ("certificate-not-yet-valid", r"^certificate .+ is not valid for another"),
    ("certificate-unreadable", r"^certificate .+: "),
    ("layout-obstacle", r"^it cannot be recovered as it lies: "),
    ("db-ahead-of-wal", r"^must not start as it is: .*swallow"),
    ("disk-io-errors", r"^its disk reports errors"),
    ("snapshot-other-incarnation", r"^it (?:is|may be) of another life of this cluster"),
    ("snapshot-ahead", r"^it is \d+ revisions ahead of every disk"),
    ("snapshot-bad-checksum", r"^its checksum is wrong, although every record can be read"),
    ("snapshot-damaged", r"^cannot be used: it is damaged"),
    ("snapshot-other-cluster", r"^refused: it was taken from other members"),
    ("unresolved-name", r"^from .+, names of its configuration do not resolve"),
    ("unknown-flag", r" does not know .+ and does not start with it "),
    ("quota-exceeded", r": etcd raises NOSPACE at the first write"),
    ("would-bootstrap", r" data: an etcd that is started there founds a new cluster"),
    ("same-disk", r"^the same files as .+: one disk, which counts once$"),
    ("copied-disk", r"; it counts once, and must never start twice$"),
    ("data-diverged", r"^diverged, and outvoted: "),
    ("shutdown-mismatch", r"^not as the shutdown of .+ left it: "),
    ("revision-ahead", r"^revision \d+ was served"),
    ("member-removed", r"^not counted: member \S+ was removed from the cluster"),
    ("other-cluster", r"^not counted: its log belongs to "),
    ("lone-member", r"^it is a cluster of one, although "),
    ("disk-rolled-back", r"^its log is no witness: |^the logs of .+ hold entries of a later term"),
    ("disk-rolled-back", r"^\S+ knows entry \d+ to be committed, so a majority held it, but .* before it"),
    ("commit-ahead", r" says that entry \d+ was committed, and the disks end at "),
    ("db-ahead-of-repair", r"^etcd has cut off the end of "),
)

_HAZARD: Patterns = (
    # The names of the dangers whose code is hazardous-setting.
    ("force-new-cluster", r": etcd would throw all other members out of its membership"),
    ("unsafe-no-fsync", r": etcd acknowledges writes that are not on its disk"),
    ("shadowed", r": etcd 3\.4 and later refuse to start with it beside the flag"),
)

_COMPARISON: Patterns = (
    ("records", r"the records up to revision (\d+)"),
    ("revision", r"the revision after entry (\d+)"),
)


def upgrade(type_name: str, data: Json) -> Json:
    """Add missing reason codes to ``data``, which an older release saved from the class named ``type_name``."""
    convert = _CONVERTERS.get(type_name)
    return convert(data) if convert else data


def upgrade_result(result: Any) -> Any:
    """Add missing reason codes to a step result that an older release saved.

    Dictionaries nested one level deep are also upgraded.
    """
    if not isinstance(result, dict):
        return result
    nested = {name: _upgrade_warnings(value) if isinstance(value, dict) else value for name, value in result.items()}
    return _upgrade_warnings(nested)


def _match_code(text: object, patterns: Patterns) -> str:
    return next((code for code, pattern in patterns if re.search(pattern, str(text))), UNSPECIFIED)


def _texts(data: Json, field: str) -> list[Any]:
    texts = data.get(field)
    return texts if isinstance(texts, list) else []


def _upgrade_unknown(data: Json) -> Json:
    return data if "code" in data else {**data, "code": _match_code(data.get("unknown"), _UNKNOWN)}


def _upgrade_wal(data: Json) -> Json:
    if "refusal_codes" in data:
        return data
    return {**data, "refusal_codes": [_match_code(text, _WAL_REFUSAL) for text in _texts(data, "refusals")]}


def _upgrade_comparison(data: Json) -> Json:
    if "kind" in data:
        return data
    for kind, pattern in _COMPARISON:
        if match := re.fullmatch(pattern, str(data.get("what"))):
            return {**data, "kind": kind, "up_to": int(match[1])}
    return {**data, "kind": "not-compared"}


def _upgrade_warnings(data: Json) -> Json:
    added: Json = {}
    if "warnings" in data and "warning_reasons" not in data:
        added["warning_reasons"] = [_parse_warning(str(text)) for text in _texts(data, "warnings")]
    if "dangers" in data and "danger_findings" not in data:
        added["danger_findings"] = [_parse_danger(str(text)) for text in _texts(data, "dangers")]
    return {**data, **added}


def _parse_warning(text: str) -> Json:
    for code, pattern in _WARNING:
        if match := re.search(pattern, text):
            return {"code": code, "subject": next(filter(None, match.groups()), ""), "text": text}
    return {"code": UNSPECIFIED, "text": text}


def _parse_danger(saved: str) -> Json:
    subject, _, text = saved.partition(": ")
    finding = {"level": "danger", "subject": subject, "text": text}
    if (name := _match_code(text, _HAZARD)) != UNSPECIFIED:
        return {**finding, "code": "hazardous-setting", "name": name}
    code = _match_code(text, _DANGER)
    return finding if code == UNSPECIFIED else {**finding, "code": code}


def _upgrade_source(data: Json) -> Json:
    return {"since_restore": " + WAL since restore" in str(data.get("id")), **data}


_CONVERTERS: dict[str, Callable[[Json], Json]] = {
    "Source": _upgrade_source,
    "Unknown": _upgrade_unknown,
    "LogEvidence": _upgrade_wal,
    "Comparison": _upgrade_comparison,
    "Plan": _upgrade_warnings,
}
