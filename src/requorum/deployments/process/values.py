"""The types that describe a plain etcd process."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import ClassVar, Literal

from requorum.deployments.traits import Traits


@dataclass(frozen=True, slots=True, kw_only=True)
class ProcessSpec:
    """The inventory settings for a plain ``etcd --config-file CONFIG`` process that writes its output to ``log``."""

    config: str
    log: str

    keys: ClassVar[tuple[str, ...]] = ("config", "log")
    absence: ClassVar[str] = "no process runs etcd"
    needs_local_binaries: ClassVar[bool] = True
    supervised: ClassVar[bool] = False
    in_helper: ClassVar[bool] = False

    @classmethod
    def from_inventory(cls, fields: Mapping[str, object], directory: Path) -> ProcessSpec:
        config = _resolve_path(fields.get("config"), directory, "config")
        log = _resolve_path(fields["log"], directory, "log") if fields.get("log") else config.with_suffix(".log")
        return cls(config=str(config), log=str(log))

    @property
    def assumed_deployment(self) -> ProcessDeployment:
        return ProcessDeployment(config=self.config, log=self.log)

    def to_inventory(self) -> dict[str, str]:
        return {"deployment": "process", "config": self.config, "log": self.log}


@dataclass(frozen=True, slots=True, kw_only=True)
class ProcessDeployment:
    """An etcd member that runs as a plain ``etcd --config-file CONFIG`` process.

    - ``log``: the file that receives etcd's output
    - ``fenced_by``: the run that had fenced the member at the time of discovery
    """

    config: str
    log: str
    fenced_by: str = ""
    kind: Literal["process"] = "process"

    in_helper: ClassVar[bool] = False
    needs_peers: ClassVar[bool] = False
    supervised: ClassVar[bool] = False
    wanted: ClassVar[bool] = False
    user: ClassVar[str] = ""
    units: ClassVar[tuple[str, ...]] = ()
    programs_in: ClassVar[str] = ""
    image: ClassVar[str] = ""
    sealed_by: ClassVar[str] = ""
    version: ClassVar[str] = ""
    takes_variables: ClassVar[bool] = False

    @property
    def files(self) -> tuple[str, ...]:
        return (self.config,)

    @property
    def written_to(self) -> tuple[str, ...]:
        return ("file", self.log) if self.log else ()

    def upgrade(self, _: str, __: str) -> str:
        return ""  # --etcd-dir selects the binary

    @property
    def traits(self) -> Traits:
        return Traits(manual_start=("etcd", "--config-file", self.config), log=self.log)

    @property
    def named(self) -> ProcessSpec:
        return ProcessSpec(config=self.config, log=self.log)

    @property
    def config_file(self) -> Path:
        """The path of etcd's config file."""
        return Path(self.config)

    @property
    def log_file(self) -> Path:
        """The path of the server log."""
        return Path(self.log)


def _resolve_path(value: object, directory: Path, key: str) -> Path:
    if not isinstance(value, str) or not value or "\0" in value:
        raise ValueError(f"{key} must be a path")
    return directory / Path(value).expanduser()
