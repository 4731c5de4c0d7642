"""File locations of the form ``HOST:PATH``, or plain paths on this machine."""

from collections.abc import Collection
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Location:
    """A path on an inventory host, or on this machine if ``host`` is empty."""

    host: str
    path: str

    def __str__(self) -> str:
        return f"{self.host}:{self.path}" if self.host else self.path

    @property
    def is_absolute(self) -> bool:
        """Whether the path is absolute."""
        return self.path.startswith("/")


def parse_location(text: str, hosts: Collection[str]) -> Location:
    """Parse ``HOST:PATH``. Text that does not start with one of ``hosts`` is a local path, even if it contains colons."""
    host, colon, path = text.partition(":")
    return Location(host, path) if colon and host in hosts else Location("", text)
