"""The types that describe an etcd container started by a systemd unit."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import ClassVar, Literal

from requorum.deployments.systemd.values import SystemdDeployment, UnitSpec
from requorum.deployments.traits import Traits
from requorum.etcd.versions import from_image


@dataclass(frozen=True, slots=True, kw_only=True)
class RunCommand:
    """A parsed ``run`` command of docker, podman or nerdctl.

    - ``engine``: the engine's binary and global options
    - ``options``: the long name and value of each container option
    - ``words``: the arguments after the image
    """

    engine: tuple[str, ...]
    options: tuple[tuple[str, str], ...]
    image: str
    words: tuple[str, ...] = ()

    def all(self, name: str) -> tuple[str, ...]:
        """Return all values of an option, in command-line order."""
        return tuple(value for option, value in self.options if option == name)

    def last(self, name: str) -> str:
        """Return the last value of an option, or an empty string if it is not set."""
        return (self.all(name) or ("",))[-1]

    def with_variables(self, variables: dict[str, str]) -> RunCommand:
        """Return a copy with additional environment variables, which override existing ones."""
        return replace(
            self, options=(*self.options, *(("env", f"{name}={value}") for name, value in variables.items()))
        )

    def with_command(self, words: list[str]) -> RunCommand:
        """Return a copy that runs ``words`` in the container, overriding the image's entrypoint and command."""
        options = (*((name, value) for name, value in self.options if name != "entrypoint"), ("entrypoint", words[0]))
        return replace(self, options=options, words=tuple(words[1:]))

    @property
    def argv(self) -> tuple[str, ...]:
        """The full command line."""
        options = (f"--{name}={value}" for name, value in self.options)
        return (*self.engine, "run", *options, self.image, *self.words)


@dataclass(frozen=True, slots=True, kw_only=True)
class ContainerDeployment:
    """An etcd member that runs in a container.

    - ``service``: the systemd unit that starts the container; also lists the container's env files and etcd's config
      file
    - ``run``: the container engine's ``run`` command
    - ``run_at``: where that command is defined
    - ``command``: the command line inside the container
    - ``variables``: the etcd environment variables that the image sets
    - ``folder``: the working directory inside the container
    - ``mounts``: pairs of a container path and a host path
    - ``user``: a numeric user ID, or ``root``
    """

    service: SystemdDeployment
    run: RunCommand
    run_at: str
    command: tuple[str, ...]
    variables: tuple[tuple[str, str], ...] = ()
    folder: str = "/"
    mounts: tuple[tuple[str, str], ...] = ()
    user: str = "root"
    kind: Literal["container"] = "container"

    in_helper: ClassVar[bool] = False
    needs_peers: ClassVar[bool] = False
    supervised: ClassVar[bool] = True
    programs_in: ClassVar[str] = ""
    sealed_by: ClassVar[str] = ""
    takes_variables: ClassVar[bool] = False

    @property
    def traits(self) -> Traits:
        return Traits(listening_units=self.units, definition=self.run_at)

    @property
    def named(self) -> UnitSpec:
        return self.service.named

    @property
    def wanted(self) -> bool:
        return self.service.wanted

    @property
    def fenced_by(self) -> str:
        return self.service.fenced_by

    @property
    def units(self) -> tuple[str, ...]:
        return self.service.units

    @property
    def files(self) -> tuple[str, ...]:
        return self.service.files

    @property
    def written_to(self) -> tuple[str, ...]:
        return self.service.written_to

    @property
    def image(self) -> str:
        return self.run.image

    @property
    def version(self) -> str:
        return from_image(self.image)

    def upgrade(self, version: str, host: str) -> str:
        return f"edit {self.run_at} on {host} to use an etcd {version} image"
