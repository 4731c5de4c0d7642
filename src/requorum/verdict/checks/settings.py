"""Report etcd settings that would cause harm at the next start, and refuse recovery for the most dangerous ones.

Some settings are always harmful (see :class:`~requorum.deployments.config.Hazard`). Others depend on the etcd
version, on the db size, or on the data dir being empty while other members have data.
"""

import re
from collections.abc import Sequence
from dataclasses import replace
from urllib.parse import urlsplit

from requorum.base.messages.hint import Hint
from requorum.base.messages.suggestion import on_host
from requorum.base.shell.shellwords import AND, Syntax, join
from requorum.etcd.versions import minor_of, parse
from requorum.survey.evidence.advice import advice_for
from requorum.survey.evidence.model import Hazard, MemberConfig, MemberEvidence, Setting, Survey
from requorum.verdict.checks import peer_connections
from requorum.verdict.checks.versions import binary_version
from requorum.verdict.codes import Refusal
from requorum.verdict.model import Finding, Level

KNOWN_MINORS = ("3.4", "3.5", "3.6", "3.7", "3.8")
"""The minor versions of etcd for which requorum has a list of flags."""
NEARLY_FULL_RATIO = 0.95
"""The fraction of the quota at which a db is reported as nearly full."""
_MIB = 1 << 20
_FILE_LOCATION = re.compile(r"(/\S+?)(:\d+)?( \(\w+\))?")
"""The location of a setting that is in a file: its path, and perhaps a line and the variable that holds the flag."""
_UNFORCE = {
    "flag": r's/(-force-new-cluster)(=("?)[[:alnum:]_${}]+|([^=]|$))/\1=\3false\4/',
    "variable": r's/(ETCD_FORCE_NEW_CLUSTER=["\x27]?)[[:alnum:]_${}]+/\1false/',
    "key": r"s/(force-new-cluster\W+)\w+/\1false/",
}
"""The sed script for each way to set force-new-cluster. It deletes nothing, because the line may have other settings."""


def findings(survey: Survey) -> list[Finding]:
    """Return findings for the settings that would cause problems at each member's next start."""
    results: list[Finding] = []
    for member in survey.members:
        config = member.known_config
        if config is None:
            continue
        for hazard in _drop_irrelevant_hazards(config, binary_version(member, survey)).hazards:
            results.append(_hazard_finding(member, config, hazard))
        results += [
            *_check_unknown_settings(member, config, survey),
            *_check_quota(member, config),
            *_check_bootstrap(member, config, survey),
        ]
        if member.unresolved:
            text = (
                f"host names in the etcd configuration do not resolve on {member.host}: {', '.join(member.unresolved)}"
            )
            needed = set(member.unresolved) & member_host_names(survey)
            results.append(
                Finding(
                    code="unresolved-name",
                    level=_resolution_level(survey, member, config) if needed else "info",
                    subject=member.name,
                    text=text,
                    fix=_resolution_fix(survey, member, sorted(needed)) if needed else "",
                )
            )
    return results


def _hazard_finding(member: MemberEvidence, config: MemberConfig, hazard: Hazard) -> Finding:
    place, text = f"{hazard.where}: {hazard.setting}", f"{hazard.effect}; {hazard.advice.text}"
    finding = Finding(code="hazardous-setting", level=hazard.level, subject=member.name, text=text, name=hazard.kind)
    if hazard.kind == "no-volume":  # every member usually has it, and only equal texts are printed as one
        return replace(finding, evidence=place, fix=finding.advice)
    return replace(finding, text=f"{place}: {text}", fix=_unforce(member, config, hazard))


def _resolution_level(survey: Survey, member: MemberEvidence, config: MemberConfig) -> Level:
    """Two members can talk if either resolves the other. etcd resolves its own peer URLs only if it has no WAL.

    The endpoint is unresolved only if no listener could take its place. No start can then be verified.
    """
    own = (config.endpoint, *(config.peer_urls if member.known_log is None else ()))
    if {urlsplit(url).hostname for url in own}.intersection(member.unresolved):
        return "danger"

    def resolves(source: MemberEvidence, target: MemberEvidence) -> bool:
        urls = target.known_config.peer_urls if target.known_config else ()
        return any(urlsplit(url).hostname not in source.unresolved for url in urls)

    return peer_connections.level_of(member, [it for it in survey.members if it.known_config], resolves)


def _resolution_fix(survey: Survey, member: MemberEvidence, names: Sequence[str]) -> str:
    """Offer entries for /etc/hosts, if the address of each name's member is beyond doubt."""
    addresses = {
        urlsplit(url).hostname: address
        for other in survey.members
        if other.known_config and (address := _only_address(other.known_config, other.start.host_addresses))
        for url in (*other.known_config.peer_urls, other.known_config.advertised_client_url)
    }
    if not all(name in addresses for name in names):
        return f"on {member.host}, repair DNS or add the names to /etc/hosts"
    entries = [f"{addresses[name]} {name}" for name in names]
    command = join(["printf", r"\n%s\n", *entries, Syntax(">>"), "/etc/hosts"])
    return f"repair DNS, or on {member.host}, run `{command}`"


def _only_address(config: MemberConfig, host_addresses: Sequence[str]) -> str:
    bound = [urlsplit(url).hostname for url in config.listen_peer_urls]
    candidates = [address for address in host_addresses if address in bound] or host_addresses
    return candidates[0] if len(candidates) == 1 else ""


def member_host_names(survey: Survey) -> set[str]:
    """Return the host names in the members' own peer URLs and client endpoints.

    Only these names must resolve. Other names in a configuration may be obsolete.
    """
    urls = [
        url
        for member in survey.members
        if member.known_config
        for url in (*member.known_config.peer_urls, member.known_config.advertised_client_url)
    ]
    return {urlsplit(url).hostname or "" for url in urls}


def refusal(survey: Survey, members: Sequence[MemberEvidence]) -> tuple[str, str]:
    """Return the message and hint for the first setting that blocks a recovery, or two empty strings."""
    blocker = coded_refusal(survey, members)
    return (blocker.text, Hint(blocker.hint).text) if blocker else ("", "")


def _hazard_hint(member: MemberEvidence, config: MemberConfig, hazard: Hazard) -> str | Hint:
    host, remedy = member.host, hazard.advice
    if fix := _unforce(member, config, hazard):
        return fix
    remedy = remedy.edited(command=lambda command: command if command.args else replace(command, host=host))
    return Hint(f"on {host}, ", remedy, f" ({hazard.where}), then rerun the command")


def _unforce(member: MemberEvidence, config: MemberConfig, hazard: Hazard) -> str | Hint:
    """Return the fix that sets force-new-cluster to false, or an empty string if no file on a host has the setting."""
    if hazard.kind != "force-new-cluster" or not advice_for(member).has_host:
        return ""
    setting = next((it for it in config.settings if (it.name, it.where) == (hazard.kind, hazard.where)), None)
    location = _FILE_LOCATION.fullmatch(hazard.where)
    if setting is None or location is None:
        return ""
    path = location[1]
    reload = (AND, "systemctl", "daemon-reload") if "/systemd/" in path else ()
    line = join(["sed", "-i", "--follow-symlinks", "-E", _UNFORCE[setting.by], path, *reload])
    command = on_host(member.host, line, purpose="turn force-new-cluster off", can_lose_data=False)
    return Hint(f"on {member.host}, turn the setting off with ", command)


def coded_refusal(survey: Survey, members: Sequence[MemberEvidence]) -> Refusal | None:
    """Return a refusal for the first setting that prevents ``members`` from being started safely, or None."""
    for member in members:
        config = member.known_config
        if config is None:
            continue
        for hazard in _drop_irrelevant_hazards(config, binary_version(member, survey)).hazards:
            if hazard.refuses:
                hint = _hazard_hint(member, config, hazard)
                text = f"{member.name}: {hazard.where} has {hazard.setting}: {hazard.effect}"
                return Refusal(code="hazardous-setting", text=text, hint=hint)
        version = binary_version(member, survey)
        for setting in _rejected_settings(config, version):
            if setting.known_in:
                text = (
                    f"{member.name}: etcd {version} will not start with the unknown setting {setting.spelled} "
                    f"in {setting.where} ({_describe_support(setting, version)})"
                )
                hint = (
                    f"on {member.host}, remove the setting or install an etcd version that supports it, then rerun "
                    "the command"
                )
                return Refusal(code="unknown-flag", text=text, hint=hint)
    return None


def is_unknown_to(setting: Setting, version: str) -> bool:
    """Return whether etcd ``version`` is known not to support ``setting``."""
    minor = minor_of(version)
    return minor in KNOWN_MINORS and (minor not in setting.known_in or bool(_release_that_added(setting, version)))


def _release_that_added(setting: Setting, version: str) -> str:
    """Return the etcd release that added ``setting``, if it is newer than ``version`` and has the same minor version.

    Return an empty string if there is no such release, or if ``version`` has no patch number.
    """
    current = parse(version)
    return next(
        (release for release in setting.added_in if current[:2] == parse(release)[:2] < current < parse(release)),
        "",
    )


def _drop_irrelevant_hazards(config: MemberConfig, version: str) -> MemberConfig:
    """Return ``config`` without the warnings about settings that etcd ``version`` never reads."""
    unread = {setting.name for setting in config.settings if setting.known_in and is_unknown_to(setting, version)}
    return replace(config, hazards=tuple(hazard for hazard in config.hazards if hazard.flag not in unread))


def _rejected_settings(config: MemberConfig, version: str) -> list[Setting]:
    """Return the configured flags and feature gates that etcd ``version`` rejects at startup as unknown."""
    gates = minor_of(version) not in ("3.4", "3.5")  # before 3.6, --feature-gates itself is the unknown flag
    return [
        setting
        for setting in config.settings
        if is_unknown_to(setting, version) and (setting.by == "flag" or (setting.by == "gate" and gates))
    ]


def _describe_support(setting: Setting, version: str) -> str:
    if release := _release_that_added(setting, version):
        return f"added in etcd {release}"
    minors = setting.known_in
    return f"supported by etcd {', '.join(minors)}" if minors else "not supported by any known etcd version"


def _check_unknown_settings(member: MemberEvidence, config: MemberConfig, survey: Survey) -> list[Finding]:
    version = binary_version(member, survey)
    results = [
        Finding(
            code="unknown-flag",
            level="danger",
            subject=member.name,
            text=f"{setting.where}: etcd {version} will not start with the unknown setting {setting.spelled} "
            f"({_describe_support(setting, version)})",
        )
        for setting in _rejected_settings(config, version)
    ]
    ignored = [
        f"{setting.spelled.partition('=')[0].rstrip(':')} ({setting.where})"
        for setting in config.settings
        if setting.by in ("variable", "key") and setting.known_in and is_unknown_to(setting, version)
    ]
    if ignored:
        text = f"etcd {version} ignores these unknown settings: {', '.join(ignored)}"
        results.append(Finding(code="ignored-setting", level="info", subject=member.name, text=text))
    return results


def _check_quota(member: MemberEvidence, config: MemberConfig) -> list[Finding]:
    db = member.readable_db
    if db is None or config.quota <= 0 or db.total_size < config.quota * NEARLY_FULL_RATIO:
        return []
    origins = [
        f"{setting.where}: {setting.spelled.rstrip(':')}"
        for setting in config.settings
        if setting.name == "quota-backend-bytes"
    ]
    origin = origins[-1] if origins else "etcd's default for quota-backend-bytes"
    usage = f"the db uses {db.total_size // _MIB} MiB of its {config.quota // _MIB} MiB quota ({origin})"
    if db.total_size >= config.quota:
        text = (
            f"{usage}, so etcd will raise NOSPACE on the next write and then reject writes; increase the quota "
            "or defragment"
        )
        return [Finding(code="quota-exceeded", level="danger", subject=member.name, text=text)]
    return [Finding(code="quota-nearly-full", level="warning", subject=member.name, text=f"{usage} and is nearly full")]


def _check_bootstrap(member: MemberEvidence, config: MemberConfig, survey: Survey) -> list[Finding]:
    """Return a finding if starting an empty member would bootstrap a new cluster while other members have data."""
    empty = member.readable_db is None and member.known_log is None
    empty = empty and member.known_place is not None and member.known_place.used == 0 and member.reachable
    others = [other.name for other in survey.members if other.readable_db or other.known_log]
    if not empty or not others or config.state != "new":
        return []
    alone = len([peer for peer in config.initial_cluster.split(",") if peer.strip()]) < 2
    origins = [setting.where for setting in config.settings if setting.name == "initial-cluster-state"]
    origin = origins[-1] if origins else "etcd's default"
    peers = "on its own" if alone else "with any other empty member"
    text = (
        f"if started, this member would bootstrap a new cluster {peers}, because {config.data_dir} is empty and "
        f"initial-cluster-state is 'new' ({origin}). The existing data is on {', '.join(others)}"
    )
    return [Finding(code="would-bootstrap", level="danger" if alone else "warning", subject=member.name, text=text)]
