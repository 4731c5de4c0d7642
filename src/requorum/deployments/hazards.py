"""Record where each etcd setting is defined, and detect settings that are harmful regardless of the data on disk.

Checks that depend on the data or the etcd version are in :mod:`requorum.verdict.checks.settings`.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Literal

from requorum.deployments import configfile, flagnames, hostfile, settings, valuetypes
from requorum.deployments.config import Hazard, MemberConfig, Setting

FORCE_NEW_CLUSTER = "force-new-cluster"
_SHOWN_WITH_VALUE = (FORCE_NEW_CLUSTER, "unsafe-no-fsync")


@dataclass(frozen=True, slots=True, kw_only=True)
class SettingValue:
    """A setting and its configured value.

    - ``effective``: whether etcd uses the value; for example, etcd ignores environment variables if it has a config
      file
    - ``expected``: a description of the values that etcd accepts; empty if the configured value is valid
    """

    setting: Setting
    value: str
    effective: bool = True
    expected: str = ""


def _setting(name: str, spelled: str, location: str, by: Literal["flag", "variable", "key"]) -> Setting:
    known, added = flagnames.known_in(name), flagnames.added_in(name)
    return Setting(name=name, spelled=spelled, where=location, by=by, known_in=known, added_in=added)


def from_flag(flag: settings.Flag, location: str) -> SettingValue:
    """Return the setting that a command-line flag defines."""
    spelled = f"--{flag.name}" + (f"={flag.value}" if flag.name in _SHOWN_WITH_VALUE else "")
    return SettingValue(
        setting=_setting(flag.name, spelled, location, "flag"),
        value=flag.value,
        expected="a value" if flag.incomplete else valuetypes.expected_in_text(flag.name, flag.value),
    )


def from_variable(variable: str, value: str, location: str) -> SettingValue:
    """Return the setting that an environment variable defines."""
    name = settings.flag_name(variable)
    spelled = variable + (f"={value}" if name in _SHOWN_WITH_VALUE else "")
    return SettingValue(
        setting=_setting(name, spelled, location, "variable"),
        value=value,
        expected=valuetypes.expected_in_text(name, value) if value and name != "version" else "",
    )


def from_config_file(text: str, path: str) -> list[SettingValue]:
    """Return a config file's settings with their line numbers. ``text`` must come from :func:`hostfile.decode`."""
    entries = []
    for entry in configfile.parse_entries(hostfile.encode(text), path):
        setting = _setting(
            name=entry.name,
            spelled=f"{entry.key}: {entry.source[:40]}" if entry.name in _SHOWN_WITH_VALUE else f"{entry.key}:",
            location=f"{path}:{entry.line}",
            by="key",
        )
        entries.append(
            SettingValue(setting=setting, value="" if entry.expected else str(entry.value), expected=entry.expected)
        )
    return entries


def _feature_gates(entries: Sequence[SettingValue]) -> list[Setting]:
    """Return a separate Setting for each feature gate listed in ``feature-gates``."""
    return [
        Setting(
            name=gate,
            spelled=f"{entry.setting.spelled.rstrip(':')} ({gate})",
            where=entry.setting.where,
            by="gate",
            known_in=flagnames.gate_known_in(gate),
        )
        for entry in entries
        if entry.setting.name == "feature-gates" and entry.effective
        for gate in (word.partition("=")[0].strip() for word in entry.value.split(","))
        if gate
    ]


def with_hazards(config: MemberConfig, made: Sequence[SettingValue]) -> MemberConfig:
    """Return ``config`` with its ``settings``, ``hazards`` and ``unsafe_no_fsync`` fields filled in.

    ``made`` lists the configured settings from lowest to highest precedence. A setting given as both an environment
    variable and a flag is a hazard, because etcd 3.4 and later refuse to start even if the values match (see etcd's
    pkg/flags).
    """
    effective = {entry.setting.name: entry for entry in made if entry.effective}
    by_flags = {entry.setting.name: entry.setting for entry in made if entry.setting.by == "flag"}
    reads_file = any(entry.setting.by == "key" for entry in made) or not all(entry.effective for entry in made)
    hazards = [
        _invalid_value_hazard(entry)
        for entry in made
        if entry.expected and (entry.effective or entry.setting.by == "flag")
    ]
    for name, entry in effective.items():
        if not valuetypes.parse_bool(entry.value):
            continue
        if name == FORCE_NEW_CLUSTER:
            hazards.append(_force_new_cluster_hazard(entry.setting))
        elif name == "unsafe-no-fsync":
            hazards.append(_no_fsync_hazard(entry.setting))
        elif name == "enable-v2":
            hazards.append(_v2_store_hazard(entry.setting))
    if not reads_file:
        reported: set[str] = set()
        for entry in made:
            flag = by_flags.get(entry.setting.name)
            known = entry.setting.name in flagnames.KNOWN
            if entry.setting.by == "variable" and flag is not None and known and entry.setting.name not in reported:
                reported.add(entry.setting.name)
                hazards.append(_shadowed_variable_hazard(entry.setting, flag))
    return replace(
        config,
        settings=tuple(entry.setting for entry in made if entry.effective or entry.setting.by == "flag")
        + tuple(_feature_gates(made)),
        hazards=tuple(hazards),
        unsafe_no_fsync=any(hazard.kind == "unsafe-no-fsync" for hazard in hazards),
    )


def _invalid_value_hazard(entry: SettingValue) -> Hazard:
    return Hazard(
        kind="invalid-value",
        setting=entry.setting.spelled.rstrip(":"),
        where=entry.setting.where,
        effect=f"etcd refuses to start because it expects {entry.expected}",
        remedy="correct the value",
        level="danger",
        refuses=True,
        flag=entry.setting.name if entry.setting.known_in else "",
    )


def _force_new_cluster_hazard(setting: Setting) -> Hazard:
    return Hazard(
        kind="force-new-cluster",
        setting=setting.spelled.rstrip(":"),
        where=setting.where,
        effect="on startup, etcd would drop all other members and serve as a single-member cluster. Its "
        "history would diverge from theirs, and writes that exist only on those members would be lost",
        remedy="turn the setting off",
        level="danger",
        refuses=True,
    )


def _no_fsync_hazard(setting: Setting) -> Hazard:
    return Hazard(
        kind="unsafe-no-fsync",
        setting=setting.spelled.rstrip(":"),
        where=setting.where,
        effect="etcd acknowledges writes before they reach the disk, so a power failure can lose acknowledged "
        "writes and leave no sign of the loss in the WAL",
        remedy="remove the setting before you rely on this cluster again",
        level="danger",
    )


def _v2_store_hazard(setting: Setting) -> Hazard:
    return Hazard(
        kind="enable-v2",
        setting=setting.spelled.rstrip(":"),
        where=setting.where,
        effect="clients can write to the legacy v2 store, but a rebuild restores only v3 data (v2 data is in "
        "the .snap files and the WAL, not in the db)",
        remedy="requorum looks for v2 keys, and reports any that it finds",
        level="info",
        flag=setting.name,
    )


def _shadowed_variable_hazard(variable: Setting, flag: Setting) -> Hazard:
    name = variable.spelled.partition("=")[0]
    return Hazard(
        kind="shadowed",
        setting=name,
        where=variable.where,
        effect=f"etcd 3.4 and later refuse to start if both this variable and the flag --{flag.name} "
        f"({flag.where}) are set, even if the values match or the variable is empty",
        remedy="remove either the variable or the flag",
        level="danger",
        refuses=True,
    )


def from_environment(
    environment: Mapping[str, str], locations: Mapping[str, str], default_location: str
) -> list[SettingValue]:
    """Return the settings that ETCD_* environment variables define.

    ``locations`` says where each variable is set, and ``default_location`` is used for unlisted variables.
    """
    return [
        from_variable(name, value, locations.get(name) or default_location)
        for name, value in environment.items()
        if settings.flag_name(name)
    ]
