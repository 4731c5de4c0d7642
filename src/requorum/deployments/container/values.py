"""A container with etcd that a systemd unit starts. An inventory names the unit; that it starts a container is found."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import ClassVar, Literal

from requorum.deployments.systemd.values import NamedUnit, SystemdDeployment
from requorum.etcd.versions import of_image


@dataclass(frozen=True, slots=True, kw_only=True)
class RunCommand:
    """``docker run``, or another engine's: the engine with its own options, those of the container by their long names, its
    image, and the words behind that."""

    engine: tuple[str, ...]
    options: tuple[tuple[str, str], ...]
    image: str
    words: tuple[str, ...] = ()

    def all(self, name: str) -> tuple[str, ...]:
        """Every value of an option, in their order."""
        return tuple(value for option, value in self.options if option == name)

    def last(self, name: str) -> str:
        """The value of an option that counts once; empty where it is not there."""
        return (self.all(name) or ("",))[-1]

    def with_variables(self, variables: dict[str, str]) -> RunCommand:
        """The same with more variables for the container: they count more than those before them."""
        return replace(
            self, options=(*self.options, *(("env", f"{name}={value}") for name, value in variables.items()))
        )

    def with_command(self, words: list[str]) -> RunCommand:
        """The same with another command line in the container, whatever its image would start."""
        options = (*((name, value) for name, value in self.options if name != "entrypoint"), ("entrypoint", words[0]))
        return replace(self, options=options, words=tuple(words[1:]))

    @property
    def argv(self) -> tuple[str, ...]:
        """The command line."""
        options = (f"--{name}={value}" for name, value in self.options)
        return (*self.engine, "run", *options, self.image, *self.words)


@dataclass(frozen=True, slots=True, kw_only=True)
class ContainerDeployment:
    """etcd in a container.

    ``service`` is the unit that starts it, with the container's env files and etcd's config file among its own. ``run`` is
    what the unit comes to, and stands at ``run_at``. ``command`` is what the container starts, ``variables`` are those of its
    image, ``folder`` is its working directory; ``mounts`` are folders and files of the host by their paths in the container.
    ``user`` is a number, or root.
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

    supervised: ClassVar[bool] = True
    programs_in: ClassVar[str] = ""
    sealed_by: ClassVar[str] = ""
    takes_variables: ClassVar[bool] = False

    @property
    def named(self) -> NamedUnit:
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
        return of_image(self.image)

    def upgrade(self, version: str, host: str) -> str:
        return f"name an image of etcd {version} at {self.run_at} on {host}"
