"""The types that describe a systemd unit that runs etcd."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import ClassVar, Literal

from requorum.deployments.traits import Traits

DEFAULT_UNIT = "etcd.service"


@dataclass(frozen=True, slots=True, kw_only=True)
class UnitSpec:
    """The inventory settings for a systemd unit that runs etcd."""

    unit: str = DEFAULT_UNIT

    keys: ClassVar[tuple[str, ...]] = ("unit",)
    needs_local_binaries: ClassVar[bool] = False
    supervised: ClassVar[bool] = True
    in_helper: ClassVar[bool] = False
    assumed_deployment: ClassVar[None] = None

    @classmethod
    def from_inventory(cls, fields: Mapping[str, object], _: Path) -> UnitSpec:
        unit = str(fields.get("unit") or DEFAULT_UNIT)
        return cls(unit=unit if unit.endswith(".service") else f"{unit}.service")

    @property
    def absence(self) -> str:
        containers = ", nor does any container" if self.unit == DEFAULT_UNIT else ""
        return f"{self.unit} is not installed and no static pod manifest runs etcd{containers}"

    def to_inventory(self) -> dict[str, str]:
        return {"deployment": "systemd", "unit": self.unit} if self.unit != DEFAULT_UNIT else {}


@dataclass(frozen=True, slots=True, kw_only=True)
class Observation:
    """The settings of an earlier start of etcd, without secrets.

    - ``program``, ``directory``, ``user``: the binary, working directory and user ID; empty if unknown
    - ``pid``: the process, if it is the source
    - ``started``: the time of that start, in seconds since the epoch
    - ``changed``: a file that was modified since, and might now select another data dir
    """

    source: Literal["process", "journal", "membership"]
    values: tuple[tuple[str, str], ...]
    program: str = ""
    directory: str = ""
    user: str = ""
    pid: int = 0
    started: float = 0.0
    changed: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class SystemdDeployment:
    """An etcd member that runs as a systemd unit.

    - ``argv``: the arguments of ExecStart before variable expansion
    - ``prefix``: the special executable prefixes of ExecStart, such as ``-``
    - ``expands``: whether systemd expands variables in ``argv``
    - ``env_files``: the env files, from lowest to highest precedence
    - ``optional``: the env files that are allowed to be missing
    - ``config``: the ``--config-file`` path; if set, etcd ignores its other flags and variables
    - ``wanted``: whether the unit was running, or enabled at boot, before it was fenced
    - ``fenced_by``: the run that had fenced the member at the time of discovery
    - ``exec_at``: the file and line of ExecStart
    - ``variables_at``: the file and line of each ``Environment=`` variable
    - ``etcd``: the etcd binary, which differs from ``argv[0]`` if there is a wrapper
    - ``unset``: the entries of ``UnsetEnvironment=``
    - ``odd``: why the unit is not supported, with an optional hint on a second line; empty if it is supported
    - ``starts_container``: whether the unit is unsupported because it runs a container engine
    - ``unit_files``: the unit file and its drop-ins, without fences
    - ``scripts``: the wrapper scripts, and the files that they source
    - ``fixed``: whether a wrapper computes the settings that a run would edit, or overwrites ``config``
    - ``observed``: the source of the settings that a wrapper computes
    """

    unit: str = DEFAULT_UNIT
    argv: tuple[str, ...] = ()
    env_files: tuple[str, ...] = ()
    environment: tuple[tuple[str, str], ...] = ()
    config: str = ""
    user: str = "root"
    wanted: bool = False
    fenced_by: str = ""
    prefix: str = ""
    expands: bool = True
    exec_at: str = ""
    variables_at: tuple[tuple[str, str], ...] = ()
    etcd: str = ""
    working_dir: str = ""
    unset: tuple[str, ...] = ()
    optional: tuple[str, ...] = ()
    odd: str = ""
    starts_container: bool = False
    unit_files: tuple[str, ...] = ()
    scripts: tuple[str, ...] = ()
    fixed: bool = False
    observed: Observation | None = None
    kind: Literal["systemd"] = "systemd"

    in_helper: ClassVar[bool] = False
    needs_peers: ClassVar[bool] = False
    supervised: ClassVar[bool] = True
    image: ClassVar[str] = ""
    sealed_by: ClassVar[str] = ""
    version: ClassVar[str] = ""

    @property
    def files(self) -> tuple[str, ...]:
        paths = [path.lstrip("-") for path in (*self.env_files, self.config, *self.scripts)]
        return tuple(path for path in paths if path)

    @property
    def edited_at(self) -> str:
        """The places in which an operator would change etcd's command line."""
        return " or ".join(self.scripts) or self.exec_at

    @property
    def written_to(self) -> tuple[str, ...]:
        return "unit", self.unit

    @property
    def units(self) -> tuple[str, ...]:
        return (self.unit,)

    @property
    def programs_in(self) -> str:
        return self.program.rpartition("/")[0]

    @property
    def takes_variables(self) -> bool:
        return not (self.config or self.scripts or self.observed)

    def upgrade(self, version: str, host: str) -> str:
        return f"install version {version} of etcd and etcdctl in {self.programs_in or '/usr/local/bin'} on {host}"

    @property
    def traits(self) -> Traits:
        return Traits(listening_units=self.units, fixed_settings=self.fixed)

    @property
    def named(self) -> UnitSpec:
        return UnitSpec(unit=self.unit)

    @property
    def program(self) -> str:
        """The etcd binary that the unit runs."""
        return self.etcd or (self.argv[0] if self.argv else "etcd")
