"""Settings with the place where each stands, and those of them that do harm whatever the disks hold.

What does harm only on certain disks, or with certain programs, is the verdict's (:mod:`requorum.verdict.checks.settings`).
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Literal

from requorum.deployments import configfile, flagnames, gosyntax, hostfile, settings, valuetypes
from requorum.deployments.config import Hazard, MemberConfig, Setting

FORCE_NEW_CLUSTER = "force-new-cluster"
_SHOWN_WITH_VALUE = (FORCE_NEW_CLUSTER, "unsafe-no-fsync")


@dataclass(frozen=True, slots=True, kw_only=True)
class Made:
    """A setting with its value. ``counts``: etcd goes by it (a variable behind a config file, say, does not).
    ``expected`` describes the right value if etcd rejects this one."""

    setting: Setting
    value: str
    counts: bool = True
    expected: str = ""


def _setting(name: str, spelled: str, where: str, by: Literal["flag", "variable", "key"]) -> Setting:
    known, added = flagnames.known_in(name), flagnames.added_in(name)
    return Setting(name=name, spelled=spelled, where=where, by=by, known_in=known, added_in=added)


def by_flag(flag: settings.Flag, where: str) -> Made:
    """A flag of etcd's command line."""
    spelled = f"--{flag.name}" + (f"={flag.value}" if flag.name in _SHOWN_WITH_VALUE else "")
    return Made(
        setting=_setting(flag.name, spelled, where, "flag"),
        value=flag.value,
        expected="a value" if flag.incomplete else valuetypes.expected_in_text(flag.name, flag.value),
    )


def by_variable(variable: str, value: str, where: str) -> Made:
    """A variable of etcd's environment."""
    name = settings.flag_of(variable)
    spelled = variable + (f"={value}" if name in _SHOWN_WITH_VALUE else "")
    return Made(
        setting=_setting(name, spelled, where, "variable"),
        value=value,
        expected=valuetypes.expected_in_text(name, value) if value and name != "version" else "",
    )


def of_config_file(text: str, path: str) -> list[Made]:
    """Return a config file's settings with their lines. ``text`` comes from :func:`hostfile.decode`."""
    made = []
    for entry in configfile.entries(hostfile.encode(text), path):
        setting = _setting(
            name=entry.name,
            spelled=f"{entry.key}: {entry.source[:40]}" if entry.name in _SHOWN_WITH_VALUE else f"{entry.key}:",
            where=f"{path}:{entry.line}",
            by="key",
        )
        made.append(Made(setting=setting, value="" if entry.expected else str(entry.value), expected=entry.expected))
    return made


def _gates(made: Sequence[Made]) -> list[Setting]:
    """The feature gates that settings name, each as a setting of its own."""
    return [
        Setting(
            name=gate,
            spelled=f"{entry.setting.spelled.rstrip(':')} ({gate})",
            where=entry.setting.where,
            by="gate",
            known_in=flagnames.gate_known_in(gate),
        )
        for entry in made
        if entry.setting.name == "feature-gates" and entry.counts
        for gate in (word.partition("=")[0].strip() for word in entry.value.split(","))
        if gate
    ]


def inspected(config: MemberConfig, made: Sequence[Made]) -> MemberConfig:
    """A member's configuration with where its settings stand, and which of them do harm.

    ``made`` in the order in which they count: of two with one name the later one holds. A variable that a flag repeats is
    fatal to every etcd from 3.4 on, whatever its value ("is shadowed by corresponding command-line flag", pkg/flags).
    """
    last = {entry.setting.name: entry for entry in made if entry.counts}
    by_flags = {entry.setting.name: entry.setting for entry in made if entry.setting.by == "flag"}
    reads_file = any(entry.setting.by == "key" for entry in made) or not all(entry.counts for entry in made)
    hazards = [_invalid(entry) for entry in made if entry.expected and (entry.counts or entry.setting.by == "flag")]
    for name, entry in last.items():
        if not gosyntax.boolean(entry.value):
            continue
        if name == FORCE_NEW_CLUSTER:
            hazards.append(_forced(entry.setting))
        elif name == "unsafe-no-fsync":
            hazards.append(_unsynced(entry.setting))
        elif name == "enable-v2":
            hazards.append(_v2(entry.setting))
    if not reads_file:
        seen: set[str] = set()
        for entry in made:
            flag = by_flags.get(entry.setting.name)
            known = entry.setting.name in flagnames.KNOWN
            if entry.setting.by == "variable" and flag is not None and known and entry.setting.name not in seen:
                seen.add(entry.setting.name)
                hazards.append(_shadowed(entry.setting, flag))
    return replace(
        config,
        settings=tuple(entry.setting for entry in made if entry.counts or entry.setting.by == "flag")
        + tuple(_gates(made)),
        hazards=tuple(hazards),
        unsafe_no_fsync=any(hazard.kind == "unsafe-no-fsync" for hazard in hazards),
    )


def _invalid(entry: Made) -> Hazard:
    return Hazard(
        kind="invalid-value",
        setting=entry.setting.spelled.rstrip(":"),
        where=entry.setting.where,
        effect=f"etcd refuses to start, because it expects {entry.expected}",
        remedy="correct the value",
        level="danger",
        refuses=True,
        flag=entry.setting.name if entry.setting.known_in else "",
    )


def _forced(setting: Setting) -> Hazard:
    return Hazard(
        kind="force-new-cluster",
        setting=setting.spelled,
        where=setting.where,
        effect="etcd would throw all other members out of its membership at its start and serve as a cluster of one: its "
        "history would part from theirs, and what they alone hold would be lost",
        remedy="take it out there",
        level="danger",
        refuses=True,
    )


def _unsynced(setting: Setting) -> Hazard:
    return Hazard(
        kind="unsafe-no-fsync",
        setting=setting.spelled,
        where=setting.where,
        effect="etcd acknowledges writes that are not on its disk: after a power cut its log may lack some of them, and "
        "nothing on the disk shows that",
        remedy="take it out there before this cluster is trusted with data again",
        level="danger",
    )


def _v2(setting: Setting) -> Hazard:
    return Hazard(
        kind="enable-v2",
        setting=setting.spelled,
        where=setting.where,
        effect="clients could write to etcd's old v2 store, which lies in the .snap files and the log, not in the db: a "
        "rebuild brings back v3 data only",
        remedy="look for v2 data first: ETCDCTL_API=2 etcdctl ls -r on a copy, or etcdutl check v2store (3.5)",
        level="warning",
    )


def _shadowed(variable: Setting, flag: Setting) -> Hazard:
    name = variable.spelled.partition("=")[0]
    return Hazard(
        kind="shadowed",
        setting=name,
        where=variable.where,
        effect=f"etcd 3.4 and later refuse to start with it beside the flag --{flag.name} ({flag.where}), even where both say "
        f"the same, or the variable is empty",
        remedy="keep one of the two",
        level="danger",
        refuses=True,
    )


def of_environment(environment: Mapping[str, str], places: Mapping[str, str], usual: str) -> list[Made]:
    """The ETCD_* variables, with the place of each as far as it is known."""
    return [
        by_variable(name, value, places.get(name) or usual)
        for name, value in environment.items()
        if settings.flag_of(name)
    ]
