"""Settings that do harm at the next start: what the operator must know of them, and when nothing may begin while they stand.

Some do harm whatever the disks hold (:class:`~requorum.deployments.config.Hazard`, found with the configuration); others only
with this program, this db, or on a disk that is empty while others are not. Pure.
"""

from collections.abc import Sequence
from dataclasses import replace
from urllib.parse import urlsplit

from requorum.etcd.versions import minor_of, numbers
from requorum.evidence.model import (
    MemberConfig,
    MemberEvidence,
    Setting,
    Survey,
)
from requorum.verdict.checks.versions import program_of
from requorum.verdict.codes import Refusal
from requorum.verdict.model import Finding

KNOWN_MINORS = ("3.4", "3.5", "3.6", "3.7")
"""The versions of etcd whose flags are known."""
NEAR = 0.95
"""So full of its quota a db is told to be nearly full."""
_MIB = 1 << 20


def findings(survey: Survey) -> list[Finding]:
    """What the settings of every member would do at its next start."""
    found: list[Finding] = []
    for member in survey.members:
        config = member.config
        if not isinstance(config, MemberConfig):
            continue
        for hazard in _as_read_by(config, program_of(member, survey)).hazards:
            text = f"{hazard.where}: {hazard.setting}: {hazard.effect}; {hazard.remedy}"
            found.append(
                Finding(code="hazardous-setting", level=hazard.level, subject=member.name, text=text, name=hazard.kind)
            )
        found += [*_unknown(member, config, survey), *_quota(member, config), *_impostor(member, config, survey)]
        if member.unresolved:
            text = f"from {member.host}, names of its configuration do not resolve: {', '.join(member.unresolved)}"
            needed = set(member.unresolved) & reached_at(survey)
            found.append(
                Finding(code="unresolved-name", level="danger" if needed else "info", subject=member.name, text=text)
            )
    return found


def reached_at(survey: Survey) -> set[str]:
    """The hosts that members are reached at: a name in a configuration that is nobody's any more hinders nothing."""
    urls = [
        url
        for member in survey.members
        if member.known_config
        for url in (*member.known_config.peer_urls, member.known_config.endpoint)
    ]
    return {urlsplit(url).hostname or "" for url in urls}


def refusal(survey: Survey, members: Sequence[MemberEvidence]) -> tuple[str, str]:
    """Return the text and the hint of :func:`coded_refusal`; both are empty if there is none."""
    found = coded_refusal(survey, members)
    return (found.text, found.hint) if found else ("", "")


def coded_refusal(survey: Survey, members: Sequence[MemberEvidence]) -> Refusal | None:
    """Return the first setting that forbids a recovery to start these members."""
    for member in members:
        config = member.config
        if not isinstance(config, MemberConfig):
            continue
        for hazard in _as_read_by(config, program_of(member, survey)).hazards:
            if hazard.refuses:
                hint = f"{hazard.remedy} ({hazard.where}), on {member.host}, then type the command again"
                text = f"{member.name}: {hazard.where} has {hazard.setting}: {hazard.effect}"
                return Refusal(code="hazardous-setting", text=text, hint=hint)
        version = program_of(member, survey)
        for setting in _not_defined(config, version):
            if setting.known_in:
                text = (
                    f"{member.name}: etcd {version} does not start with {setting.spelled} ({setting.where}), which it does "
                    f"not know ({_known_to(setting, version)})"
                )
                hint = f"take it out there, or bring a version that knows it, on {member.host}, then type the command again"
                return Refusal(code="unknown-flag", text=text, hint=hint)
    return None


def is_unknown_to(setting: Setting, version: str) -> bool:
    """Return whether an etcd version certainly lacks a setting."""
    minor = minor_of(version)
    return minor in KNOWN_MINORS and (minor not in setting.known_in or bool(_added_later(setting, version)))


def _added_later(setting: Setting, version: str) -> str:
    """Return the later patch release of ``version`` that added a setting; empty if there is none, or no patch number."""
    own = numbers(version)
    return next((new for new in setting.added_in if own[:2] == numbers(new)[:2] < own < numbers(new)), "")


def _as_read_by(config: MemberConfig, version: str) -> MemberConfig:
    """Drop the hazards about invalid values of settings that this version never reads."""
    unread = {setting.name for setting in config.settings if setting.known_in and is_unknown_to(setting, version)}
    return replace(config, hazards=tuple(hazard for hazard in config.hazards if hazard.flag not in unread))


def _not_defined(config: MemberConfig, version: str) -> list[Setting]:
    """The flags and feature gates that a version does not know: it refuses to start with one."""
    gates = minor_of(version) not in ("3.4", "3.5")  # before that, the setting itself is unknown
    return [
        setting
        for setting in config.settings
        if is_unknown_to(setting, version) and (setting.by == "flag" or (setting.by == "gate" and gates))
    ]


def _known_to(setting: Setting, version: str) -> str:
    if release := _added_later(setting, version):
        return f"etcd {release} added it"
    minors = setting.known_in
    return (
        f"etcd {', '.join(minors)} {'does' if len(minors) == 1 else 'do'}" if minors else "no version known here does"
    )


def _unknown(member: MemberEvidence, config: MemberConfig, survey: Survey) -> list[Finding]:
    version = program_of(member, survey)
    found = [
        Finding(
            code="unknown-flag",
            level="danger",
            subject=member.name,
            text=f"{setting.where}: etcd {version} does not know {setting.spelled} and does not start with it "
            f"({_known_to(setting, version)})",
        )
        for setting in _not_defined(config, version)
    ]
    passed_over = [
        f"{setting.spelled.partition('=')[0].rstrip(':')} ({setting.where})"
        for setting in config.settings
        if setting.by in ("variable", "key") and setting.known_in and is_unknown_to(setting, version)
    ]
    if passed_over:
        text = f"etcd {version} passes over settings that it does not know: {', '.join(passed_over)}"
        found.append(Finding(code="ignored-setting", level="info", subject=member.name, text=text))
    return found


def _quota(member: MemberEvidence, config: MemberConfig) -> list[Finding]:
    """A db that is over its quota: etcd raises NOSPACE at the first write, and takes none any more."""
    if member.readable_db is None or config.quota <= 0 or member.readable_db.total_size < config.quota * NEAR:
        return []
    places = [
        f"{setting.where}: {setting.spelled.rstrip(':')}"
        for setting in config.settings
        if setting.name == "quota-backend-bytes"
    ]
    named = places[-1] if places else "no quota-backend-bytes is set, so etcd's default holds"
    sizes = f"its db has {member.readable_db.total_size // _MIB} MiB, the quota is {config.quota // _MIB} MiB"
    if member.readable_db.total_size >= config.quota:
        text = f"{named}: {sizes}: etcd raises NOSPACE at the first write and then takes none; raise the quota, or defragment"
        return [Finding(code="quota-exceeded", level="danger", subject=member.name, text=text)]
    return [
        Finding(code="quota-nearly-full", level="warning", subject=member.name, text=f"{named}: {sizes}: nearly full")
    ]


def _impostor(member: MemberEvidence, config: MemberConfig, survey: Survey) -> list[Finding]:
    """An empty dir beside others' data, and a configuration that says "new": what starts there begins a cluster."""
    empty = member.readable_db is None and member.wal is None
    empty = empty and member.layout is not None and member.layout.used == 0 and member.reachable
    others = [other.name for other in survey.members if other.readable_db or other.wal]
    if not empty or not others or config.state != "new":
        return []
    alone = len([peer for peer in config.initial_cluster.split(",") if peer.strip()]) < 2
    places = [setting.where for setting in config.settings if setting.name == "initial-cluster-state"]
    where = f"{places[-1]}: initial-cluster-state=new" if places else "initial-cluster-state is new, etcd's default,"
    hold = "holds" if len(others) == 1 else "hold"
    text = (
        f"{where} over an empty {config.data_dir}, while {', '.join(others)} {hold} data: an etcd that is started there "
        f"founds a new cluster" + (" of its own" if alone else " together with any other member whose dir is empty")
    )
    return [Finding(code="would-bootstrap", level="danger" if alone else "warning", subject=member.name, text=text)]
