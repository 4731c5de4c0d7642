"""Substitute for ``dataclasses``. ``slots`` is ignored; an option that is not implemented raises TypeError."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

_MISSING: Any = object()


class Field:
    """A field of a dataclass."""

    name = ""
    kw_only = False

    def __init__(
        self,
        *,
        default: Any = _MISSING,
        default_factory: Callable[[], Any] | None = None,
        compare: bool = True,
        repr: bool = True,  # noqa: A002 - the name in the standard library
    ) -> None:
        self.default, self.default_factory, self.compare = default, default_factory, compare
        self.repr = repr


field = Field


def dataclass(cls: Any = None, *, frozen: bool = False, slots: bool = False, kw_only: bool = False) -> Any:
    """Add ``__init__``, ``__repr__`` and ``__eq__`` to a class, plus ``__hash__`` if it is frozen."""

    def decorate(cls: Any) -> Any:
        cls.__dataclass_fields__ = {**getattr(cls, "__dataclass_fields__", {}), **_own_fields(cls, kw_only=kw_only)}
        methods = {
            "__init__": _initializer(cls, frozen=frozen),
            "__repr__": _repr,
            "__eq__": _equal,
            "__hash__": _hash if frozen else None,
            **({"__setattr__": _raise_frozen, "__delattr__": _raise_frozen} if frozen else {}),
        }
        for name, method in methods.items():
            if vars(cls).get(name) is None:
                setattr(cls, name, method)
        return cls

    return decorate if cls is None else decorate(cls)


def _own_fields(cls: Any, *, kw_only: bool) -> dict[str, Field]:
    own = {}
    for name, annotation in getattr(cls, "__annotations__", {}).items():
        if str(annotation).startswith(("ClassVar", "typing.ClassVar")):
            continue
        default = getattr(cls, name, _MISSING)
        own[name] = default if isinstance(default, Field) else Field(default=default)
        own[name].name, own[name].kw_only = name, kw_only
    return own


def _initializer(cls: Any, *, frozen: bool) -> Any:
    """Generate and compile ``__init__``. It must be fast, because reading a WAL creates millions of instances."""
    positional: list[str] = []
    keywords: list[str] = []
    lines, scope = [], {"_MISSING": _MISSING, "_set": object.__setattr__}
    for item in fields(cls):
        name = value = item.name
        scope[f"_default_{name}"], scope[f"_factory_{name}"] = item.default, item.default_factory
        optional = item.default is not _MISSING or item.default_factory is not None
        (keywords if item.kw_only else positional).append(f"{name}=_default_{name}" if optional else name)
        if item.default_factory is not None:
            value = f"_factory_{name}() if {name} is _MISSING else {name}"
        lines.append(f"_set(_self, {name!r}, {value})" if frozen else f"_self.{name} = {value}")
    lines.append("_self.__post_init__()" if hasattr(cls, "__post_init__") else "pass")
    parameters = ", ".join(["_self", *positional, *(["*", *keywords] if keywords else [])])
    exec(f"def __init__({parameters}): {'; '.join(lines)}", scope)  # noqa: S102 - built only from requorum's field names
    return scope["__init__"]


def _values(instance: Any) -> tuple[Any, ...]:
    return tuple(getattr(instance, item.name) for item in fields(instance) if item.compare)


def _repr(instance: Any) -> str:
    shown = ", ".join(
        f"{name}={getattr(instance, name)!r}" for name, spec in instance.__dataclass_fields__.items() if spec.repr
    )
    return f"{type(instance).__qualname__}({shown})"


def _equal(instance: Any, other: Any) -> Any:
    return _values(instance) == _values(other) if type(instance) is type(other) else NotImplemented


def _hash(instance: Any) -> int:
    return hash(_values(instance))


def _raise_frozen(instance: Any, name: str, *_: Any) -> None:
    raise AttributeError(f"cannot modify field {name} of frozen dataclass {type(instance).__name__}")


def is_dataclass(value: Any) -> bool:
    """Return whether a value is a dataclass or an instance of one."""
    return hasattr(value if isinstance(value, type) else type(value), "__dataclass_fields__")


def fields(value: Any) -> tuple[Field, ...]:
    """Return the fields of a dataclass or of an instance."""
    return tuple(value.__dataclass_fields__.values())


def replace(instance: Any, /, **changes: Any) -> Any:
    """Return a copy of a dataclass instance with the given fields replaced."""
    return type(instance)(**{**{name: getattr(instance, name) for name in instance.__dataclass_fields__}, **changes})
