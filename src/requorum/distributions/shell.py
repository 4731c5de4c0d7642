"""Build the shell fragments that the restore commands share."""

from requorum.distributions.values import Output
from requorum.shellwords import Line, quote

NOW = '"$(date +%s)"'


def require(condition: str, message: str) -> Line:
    """Return a command that fails with ``message`` unless ``condition``, which must already be quoted, succeeds."""
    return Line(f"{{ {condition} || ! echo {quote(message)}; }}")


def require_intact(output: Output) -> Line:
    """Return a command that fails unless the snapshot is at its path and has its checksum."""
    return require(f"sha256sum < {quote(output.file)} | grep -q {output.sha256}", "the snapshot is missing or altered")


def if_exists(path: str, command: str) -> Line:
    """Return a command that runs ``command``, which must already be quoted, only if ``path`` exists."""
    return Line(f"{{ test ! -e {quote(path)} || {command}; }}")


def set_aside(path: str, *, copy: bool = False) -> Line:
    """Return a command that renames or copies ``path``, if it exists, to a name that ends with the current time."""
    return if_exists(path, f"{'cp -aHT' if copy else 'mv -T'} {quote(path)} {quote(f'{path}-old-requorum-')}{NOW}")
