"""Find and parse ``ansible.cfg``, and look up a setting by the rules of Ansible's config manager."""

import configparser
import os
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from requorum.base.errors import UsageError
from requorum.base.user_input import input_files
from requorum.base.user_input.input_files import Malformed
from requorum.inventory import limits
from requorum.inventory.ansible import document

_HINT = "Ansible rejects this configuration too; fix it, or set ANSIBLE_CONFIG to another file"


@dataclass(frozen=True, slots=True, kw_only=True)
class Config:
    """Ansible's configuration, from environment variables and ``ansible.cfg``.

    A setting can have several names. Each is either an environment variable or a ``section.key`` in ``ansible.cfg``.
    The accessors use the first name that is set, even if its value is empty.
    """

    env: Mapping[str, str]
    cwd: Path
    path: Path | None
    parser: configparser.ConfigParser | None

    def text(self, *names: str) -> str:
        """Return a string setting. Quotes are stripped only from values that come from ``ansible.cfg``."""
        name, value = self._find(names)
        return _unquote(value) if "." in name else value

    def words(self, *names: str, default: Sequence[str] = ()) -> tuple[str, ...]:
        """Return the items of a comma-separated setting. An empty value yields one empty item."""
        name, value = self._find(names)
        return tuple(_unquote(word.strip()) for word in value.split(",")) if name else tuple(default)

    def choice(self, *names: str, known: Sequence[str]) -> str:
        """Return a setting that must be one of ``known``, or raise UsageError. The default is the first choice."""
        name, _ = self._find(names)
        value = self.text(name) if name else known[0]
        if value not in known:
            raise self.invalid(names, f"one of {', '.join(known)}")
        return value

    def integer(self, *names: str) -> str:
        """Return an integer setting as a decimal string, which is empty if unset. Raises UsageError if it is invalid."""
        name, value = self._find(names)
        if not value and "." not in name:
            return ""
        try:
            if float(value).is_integer():
                return str(int(float(value)))
        except ValueError:
            pass
        raise self.invalid(names, "a whole number")

    def file(self, *names: str) -> str:
        """Return a path setting as an absolute path, or an empty string if it is unset.

        A relative path in ``ansible.cfg`` is resolved against that file's directory.
        """
        name, _ = self._find(names)
        value = self.text(*names).replace("{{CWD}}", str(self.cwd))
        if "\0" in value:
            raise self.invalid(names, "a path")
        return value and str(_expand(value, self.env, self.path.parent if self.path and "." in name else self.cwd))

    def invalid(self, names: Sequence[str], expected: str) -> UsageError:
        """Return an error for an invalid value, naming the setting and where it is set."""
        name, value = self._find(names)
        section, dot, key = name.partition(".")
        setting = f"{self.path}: {key} in [{section}]" if dot else name
        return UsageError(f"{setting} must be {expected}, not {value[:80]!r}", hint=_HINT)

    def _find(self, names: Sequence[str]) -> tuple[str, str]:
        for name in names:
            section, dot, key = name.partition(".")
            value = self.parser.get(section, key, fallback=None) if dot and self.parser else self.env.get(name)
            if value is not None:
                return name, value
        return "", ""


def load(env: Mapping[str, str], cwd: Path) -> Config:
    """Load Ansible's configuration. Raises UsageError if the config file is invalid.

    The first readable file among $ANSIBLE_CONFIG, ./ansible.cfg, ~/.ansible.cfg and /etc/ansible/ansible.cfg is used.
    """
    candidates = [
        path_from_env(env, cwd),
        None if _is_world_writable(cwd) else cwd / "ansible.cfg",
        Path(env["HOME"], ".ansible.cfg") if env.get("HOME") else None,
        Path("/etc/ansible/ansible.cfg"),
    ]
    path = next((candidate for candidate in candidates if candidate and os.access(candidate, os.R_OK)), None)
    if path is None or os.path.realpath(path) == os.devnull:
        return Config(env=env, cwd=cwd, path=None, parser=None)
    with input_files.parsing(path, _HINT):
        parser = _parse(document.decode(input_files.read(path, limits.CONFIG_BYTES)))
    return Config(env=env, cwd=cwd, path=path, parser=parser)


def path_from_env(env: Mapping[str, str], cwd: Path) -> Path | None:
    """Return the path that ``ANSIBLE_CONFIG`` points to, whether or not it exists, or None if the variable is unset."""
    if not env.get("ANSIBLE_CONFIG"):
        return None
    path = _expand(env["ANSIBLE_CONFIG"], env, cwd)
    return path / "ansible.cfg" if os.path.isdir(path) else path


def _parse(text: str) -> configparser.ConfigParser:
    # configparser takes quadratic time on long lines and on files with many invalid lines.
    limits.CONFIG_LINES.check(text.count("\n"))
    for number, line in enumerate(text.split("\n"), 1):
        limits.CONFIG_LINE.check(len(line), number)
    parser = configparser.ConfigParser(inline_comment_prefixes=(";",), interpolation=None)
    try:
        parser.read_string(text)
    except configparser.DuplicateOptionError as err:
        raise Malformed(f"{err.option!r} is set twice in section {err.section!r}", err.lineno or 0) from err
    except configparser.DuplicateSectionError as err:
        raise Malformed(f"duplicate section {err.section!r}", err.lineno or 0) from err
    except configparser.MissingSectionHeaderError as err:
        raise document.explain_bom(text, Malformed("expected a section such as [defaults]", err.lineno)) from err
    except configparser.ParsingError as err:
        raise Malformed("expected key = value", err.errors[0][0]) from err
    return parser


def _unquote(text: str) -> str:
    match = re.fullmatch(r"""(["'])(.*)(?<!\\)\1""", text, re.DOTALL)
    return match[2] if match else text


def _expand(text: str, env: Mapping[str, str], base: Path) -> Path:
    """Expand ``$NAME``, ``${NAME}`` and ``~`` in a path that is relative to ``base``."""
    text = re.sub(r"\$(?:(\w+)|\{(\w+)\})", lambda match: env.get(match[1] or match[2], match[0]), text, flags=re.ASCII)
    return Path(os.path.normpath(base / os.path.expanduser(text)))


def _is_world_writable(directory: Path) -> bool:
    """Return whether ``directory`` is world-writable. Ansible ignores an ansible.cfg in such a directory."""
    try:
        return bool(directory.stat().st_mode & 0o002)
    except OSError:
        return True
