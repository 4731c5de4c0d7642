"""The import hook that serves the old paths and names.

An old path imports the current module itself, so classes keep their identity. Nothing is imported before it is used.
"""

import functools
import importlib
import os
import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec, PathFinder
from types import ModuleType
from typing import Any

from requorum.compat.modules import MOVED
from requorum.compat.names import RENAMED

_PREFIX = "requorum."
_ROOT = os.path.dirname(os.path.dirname(__file__))
_OLD_PARENTS = {old.rpartition(".")[0] for old in MOVED}


def current_path(old: str) -> str:
    """Return the current path of a module that has moved, or an empty string. Both are relative to ``requorum``."""
    prefix = old
    while prefix and prefix not in MOVED:
        prefix = prefix.rpartition(".")[0]
    return MOVED[prefix] + old[len(prefix) :] if prefix else ""


def _locate(path: str) -> "ModuleSpec | None":
    """Find a current module without importing the packages above it."""
    *packages, name = path.split(".")
    return PathFinder.find_spec(name, [os.path.join(_ROOT, *packages)])


def _resolve(target: str) -> Any:
    path, _, name = target.partition(":")
    module = importlib.import_module(_PREFIX + path)
    return getattr(module, name) if name else module


@functools.lru_cache(maxsize=None)  # noqa: UP033 - functools.cache needs Python 3.9
def _names_by_module() -> "dict[str, dict[str, str]]":
    names: dict[str, dict[str, str]] = {}
    for old, current in RENAMED.items():
        module, _, name = old.partition(":")
        names.setdefault(module, {})[name] = current
    return names


class _RenamedAttribute:
    """A descriptor that forwards an attribute's old name to its current name."""

    def __init__(self, name: str) -> None:
        self._name = name

    def __get__(self, instance: object, owner: type) -> Any:
        return getattr(owner, self._name, self) if instance is None else getattr(instance, self._name)

    def __set__(self, instance: object, value: object) -> None:
        setattr(instance, self._name, value)


def _alias_attribute(cls: Any, old: str, current: str) -> None:
    """Make ``old`` an alias of the attribute ``current``. For a dataclass field, the constructor accepts both names."""
    setattr(cls, old, _RenamedAttribute(current))
    if current not in getattr(cls, "__dataclass_fields__", ()):
        return
    init = cls.__init__

    @functools.wraps(init)
    def init_with_alias(self: object, *args: object, **kwargs: object) -> None:
        if old in kwargs:
            kwargs[current] = kwargs.pop(old)
        init(self, *args, **kwargs)

    cls.__init__ = init_with_alias


def _add_old_names(module: ModuleType, path: str) -> None:
    """Give a module its old names. Those that are now in another module are looked up on first use."""
    elsewhere = {}
    for name, target in _names_by_module().get(path, {}).items():
        owner, _, attribute = name.partition(".")
        if attribute:
            _alias_attribute(getattr(module, owner), attribute, target.rpartition(".")[2])
        elif target.startswith(path + ":"):
            setattr(module, name, _resolve(target))
        else:
            elsewhere[name] = target
    if "__all__" in vars(module):  # so that `import *` gives them as before
        vars(module)["__all__"] = [*module.__all__, *(name for name in elsewhere if name != "*")]
    own_lookup = vars(module).get("__getattr__")

    def look_up(name: str) -> Any:
        if name in elsewhere:
            return _resolve(elsewhere[name])
        moved = current_path(path + "." + name)
        if moved and _locate(moved):
            return importlib.import_module(module.__name__ + "." + name)
        if "*" in elsewhere and not _locate(path + "." + name):
            names = {key: value for key, value in vars(_resolve(elsewhere["*"])).items() if not key.startswith("_")}
            if name in names or name == "__all__":
                return names.get(name, list(names))
        if own_lookup:
            return own_lookup(name)
        raise AttributeError("module " + repr(module.__name__) + " has no attribute " + repr(name))

    vars(module)["__getattr__"] = look_up


class _MovedModule:
    """An import loader that resolves an old module path to the current module."""

    def __init__(self, target: str) -> None:
        self._target = target

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = _resolve(self._target)


class _OldPackage:
    """An import loader for a package that has moved. It stays a package of its own, because its modules have parted."""

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        _add_old_names(module, module.__name__[len(_PREFIX) :])


class _WithOldNames:
    """An import loader that loads a module as usual, then adds its old names."""

    def __init__(self, loader: Any) -> None:
        self._loader = loader

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)

    def exec_module(self, module: ModuleType) -> None:
        self._loader.exec_module(module)
        _add_old_names(module, module.__name__[len(_PREFIX) :])


class _Finder:
    """An import finder for the old paths, and for the current modules that have old names."""

    def find_spec(
        self, fullname: str, path: "Sequence[str] | None", target: "ModuleType | None" = None
    ) -> "ModuleSpec | None":
        if not fullname.startswith(_PREFIX):
            return None
        module = fullname[len(_PREFIX) :]
        current = current_path(module)
        loader: Any
        if current:
            found = _locate(current)
            if found is None:
                return None
            is_package = found.submodule_search_locations is not None
            loader = _OldPackage() if is_package else _MovedModule(current)
            return ModuleSpec(fullname, loader, is_package=is_package)
        if module not in _names_by_module() and module not in _OLD_PARENTS:
            return None
        spec = PathFinder.find_spec(fullname, path)
        if spec:
            loader = _WithOldNames(spec.loader)
            spec.loader = loader
        return spec


def install() -> None:
    """Install the import hook."""
    sys.meta_path.insert(0, _Finder())
