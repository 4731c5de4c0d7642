"""Change a unit's etcd settings in the files that define them, as an operator would.

Invariants:

- No drop-in or other file is added, so nothing hides a later edit or outlasts a rerun of the installer.
- An edit is only a guess until the edited files, read in memory, give etcd the new value and change nothing else.
- A missing setting is added in the same form as the related ones, because etcd refuses to start if a setting is both
  a flag and a variable.
"""

import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from itertools import islice
from typing import Any, cast

from requorum.base.errors import RequorumError, Unreachable
from requorum.base.shell.expansion import UNKNOWN
from requorum.deployments import envfile, hostfile, settings
from requorum.deployments.systemd import finding, unitfile
from requorum.deployments.systemd.values import SystemdDeployment
from requorum.hosts import batching
from requorum.hosts.connection import Connection
from requorum.hosts.system import files

_RELATED = ("initial-cluster", "initial-cluster-state", "initial-advertise-peer-urls", "advertise-client-urls")
ANCHORS = (*_RELATED, "name", "data-dir")
"""The settings beside which a missing one is added, best first."""
_PLAIN = re.compile(r"[\w@+=:,./\[\]-]+", re.ASCII)
"""The values that need no quoting in a unit, an env file or a script."""
_MAX_GUESSES = 40


@dataclass(frozen=True, slots=True, kw_only=True)
class Written:
    """What a unit's files pass to etcd.

    - ``flags``, ``variables``: the settings, by flag name; computed parts are unknown
    - ``rest``: everything else that an edit must not change, such as the binary or the image
    - ``files``: the scripts and env files that were read, from lowest to highest precedence
    - ``edit_env_file``: the function that sets variables in the text of one of ``env_files``
    """

    flags: Mapping[str, str]
    variables: Mapping[str, str]
    rest: tuple[object, ...]
    files: tuple[str, ...] = field(compare=False)
    env_files: tuple[str, ...] = field(compare=False)
    edit_env_file: Callable[[str, Mapping[str, str]], str] = field(default=envfile.edit, compare=False)

    @property
    def values(self) -> dict[str, str]:
        """The settings that take effect."""
        return {**self.variables, **self.flags}

    def without(self, *names: str) -> "Written":
        """Return a copy without the named settings."""
        return replace(
            self,
            flags={name: value for name, value in self.flags.items() if name not in names},
            variables={name: value for name, value in self.variables.items() if name not in names},
        )


Reader = Callable[[Connection, SystemdDeployment], Written]
"""A function that reads a unit. It raises RequorumError if the text does not show how etcd starts."""


class Draft:
    """A read-only view of a host on which the files in ``texts`` have new contents. Other calls are cached."""

    def __init__(self, host: Connection, deployment: SystemdDeployment, reader: Reader) -> None:
        self._host, self._deployment, self._reader = host, deployment, reader
        self._results: dict[str, Any] = {}
        self._editable: dict[str, bool] = {}
        self._view = cast("Connection", self)
        self.name = host.name
        self.texts: dict[str, str] = {}

    def call(self, function: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        """Run a function that only reads from the host."""
        if function is files.read_head and str(args[0]) in self.texts:
            return hostfile.encode(self.texts[str(args[0])])[: args[1]]
        key = repr((function, args, kwargs))
        if key not in self._results:
            self._results[key] = self._host.call(function, *args, **kwargs)
        return self._results[key]

    def read(self) -> Written | None:
        """Return what the drafted files pass to etcd, or None if they do not show it."""
        try:
            return self._reader(self._view, unitfile.reloaded(self._view, self._deployment))
        except Unreachable:
            raise
        except RequorumError:
            return None

    def change(self, name: str, value: str) -> bool:
        """Draft the change of one setting. Return False, and draft nothing, if no edit has exactly that effect."""
        before, accepted = self.read(), self.texts
        if before is None:
            return False
        if is_same(before.values.get(name), value) or _is_needless(before, name, value):
            return True
        if UNKNOWN in before.values.get(name, ""):
            return False  # replacing the value would disable the script's own logic
        for path, text in islice(self._guesses(before, name, value), _MAX_GUESSES):
            self.texts = {**accepted, path: text}
            after = self.read()
            if after and after.values.get(name) == value and after.without(name) == before.without(name):
                return True
            self.texts = accepted
        return False

    def _guesses(self, before: Written, name: str, value: str) -> Iterator[tuple[str, str]]:
        """Yield files with a new text that might make the change, the least intrusive first."""
        paths = filter(self._is_editable, dict.fromkeys(reversed((*self._deployment.unit_files, *before.files))))
        texts = {path: hostfile.decode(hostfile.read(self._view, path)) for path in paths}
        anchor = next((other for other in (name, *ANCHORS) if other in before.values), "")
        as_flag = anchor in before.flags
        env_edits = [
            (path, before.edit_env_file(text, {settings.variable_name(name): value}))
            for path, text in texts.items()
            if path in before.env_files and not as_flag
        ]
        if name in before.values:
            edits = [_replace_text(before.values[name], value), _replace_value(name, value)]
        else:
            # A package's own unit often has defaults for the name and data dir, which its env file is meant to extend.
            defines = re.compile(rf"^\s*{settings.variable_name(anchor)}\s*=", re.MULTILINE)
            yield from (edit for edit in env_edits if anchor not in _RELATED or defines.search(texts[edit[0]]))
            edits = _insert_flag(anchor, name, value) if as_flag else _insert_variable(anchor, name, value)
        for pattern, replacement in edits if _PLAIN.fullmatch(value) else ():
            for path, text in texts.items():
                for edited in _substitutions(text, pattern, replacement):
                    yield path, edited
        yield from env_edits

    def _is_editable(self, path: str) -> bool:
        """Return whether an edit of a file would succeed, last, and affect only this unit."""
        if path not in self._editable:
            self._editable[path] = self._check_editable(path)
        return self._editable[path]

    def _check_editable(self, path: str) -> bool:
        real = hostfile.resolve(self._host, path)
        if str(real).startswith("/run/"):
            return False
        template, _, instance = self._deployment.unit.removesuffix(".service").partition("@")
        if instance and instance not in path:
            names = finding.list_units(self._view)
            if any(name.startswith(f"{template}@") and name != self._deployment.unit for name in names):
                return False
        return batching.expect(True, self._host, files.is_replaceable, real)


def is_same(old: str | None, new: str) -> bool:
    """Return whether two values are equal, apart from the order of a list's items."""
    return old is not None and sorted(old.split(",")) == sorted(new.split(","))


def _is_needless(written: Written, name: str, value: str) -> bool:
    """Return whether a missing setting is better left out."""
    if written.values.get(name):
        return False
    if name == "initial-cluster":  # the default is the member itself, and etcd rejects a list beside a discovery method
        return "," not in value or any(other.startswith("discovery") for other in written.values)
    return name == "initial-cluster-token"  # only a new cluster uses it


def _substitutions(text: str, pattern: str, replacement: str) -> Iterator[str]:
    """Yield the text with each single match outside comments replaced, and then with all of them replaced."""
    everywhere = text
    for match in reversed(list(islice(re.finditer(pattern, text, re.MULTILINE), _MAX_GUESSES))):
        start, end = match.span()
        if not text[text.rfind("\n", 0, start) + 1 : end].lstrip().startswith(("#", ";")):
            yield text[:start] + match.expand(replacement) + text[end:]
            everywhere = everywhere[:start] + match.expand(replacement) + everywhere[end:]
    if everywhere != text:
        yield everywhere  # a script may start etcd in several places


def _replace_text(old: str, new: str) -> tuple[str, str]:
    """Return the edit that replaces a value wherever it is written, such as in a variable that a flag expands."""
    return rf"""(?:(?<=[=\s"'])|(?<=:-)){re.escape(old)}(?![^\s"'\\;)}}])""" if old else "(?!)", new


def _replace_value(name: str, value: str) -> tuple[str, str]:
    """Return the edit that replaces a value that is assembled from several parts."""
    key = rf"(?<![\w-])(?:--?{name}(?:=|[ \t]+)|{settings.variable_name(name)}=)"
    return rf"""({key}\\?["']?)(?:,\\\n|[^\s"'\\;()`])*(?![^\s"'\\;)])""", rf"\g<1>{value}"


def _insert_flag(anchor: str, name: str, value: str) -> list[tuple[str, str]]:
    flag = rf"--?{anchor}[=\s]"
    return [
        (rf"^([ \t]*)(?={flag}.*\\(\r?\n))", rf"\1--{name}={value} \\\2\1"),
        (rf"(?<![\w-])(?={flag})", f"--{name}={value} "),
        (rf"""(?=["']{flag})""", f"--{name}={value} "),
    ]


def _insert_variable(anchor: str, name: str, value: str) -> list[tuple[str, str]]:
    assignment, related = f"{settings.variable_name(name)}={value}", rf"""["']?{settings.variable_name(anchor)}="""
    return [
        (rf"^([ \t]*(?:export |Environment=)?)(?={related})", rf"\1{assignment}\n\1"),
        (rf"^([ \t]*)(?={related})", rf"\1export {assignment}\n\1"),
        (rf"(?<!\S)(?=(?:-e|--env)[ =]{related})", f"--env={assignment} "),
        (rf"(?<=[\s\"'])(?={related})", f"{assignment} "),
        (r"^(?=ExecStart=.)", rf"Environment={assignment}\n"),
    ]
