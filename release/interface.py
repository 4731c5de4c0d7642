"""Track the public interface: commands, options, environment variables and the Python API.

Run ``./dev run python -m release.interface`` to record the current interface as released. Entries are never removed.
"""

import contextlib
import dataclasses
import inspect
import json
import pkgutil
import re
import typing
from collections.abc import Iterator
from pathlib import Path
from typing import Any, TypedDict

import click

from requorum.cli import registry
from requorum.cli.registry import cli

RELEASED = Path(__file__).with_name("interface.json")
MANUAL = Path(__file__).parents[1] / "docs/reference/python-api.md"


class Contract(TypedDict):
    """The public interface of one command or Python object.

    - ``offers``: the options, parameters and attributes that callers can rely on
    - ``requires``: the arguments that callers must pass
    """

    offers: list[str]
    requires: list[str]


Interface = dict[str, Contract]
"""The public interface, keyed by command (``requorum plan``) or Python name (``requorum.errors:Locked``)."""


def released() -> Interface:
    """Return the combined interface of all releases."""
    interface: Interface = json.loads(RELEASED.read_text())
    return interface


def current_interface(known: Interface) -> Interface:
    """Return the current public interface, including each Python name in ``known`` that can still be imported."""
    interface = {context.command_path: _command_contract(context) for context in contexts()}
    for name in {*public_names(known), *(name for name in known if ":" in name)}:
        try:
            value = pkgutil.resolve_name(name)
        except (ImportError, AttributeError):
            continue
        interface[name] = callable_contract(value)
    return interface


def breaking_changes(old: Interface, new: Interface) -> Iterator[str]:
    """Yield each change that could break a program written against ``old``."""
    for name, contract in old.items():
        if name not in new:
            yield f"{name} is gone"
            continue
        yield from (f"{name} lost {item}" for item in contract["offers"] if item not in new[name]["offers"])
        yield from (f"{name} now requires {item}" for item in new[name]["requires"] if item not in contract["requires"])


def contexts(parent: click.Context | None = None) -> Iterator[click.Context]:
    """Yield a click context for ``requorum`` and for each of its subcommands."""
    parent = parent or click.Context(cli, info_name="requorum", auto_envvar_prefix="REQUORUM")
    yield parent
    if isinstance(parent.command, click.Group):
        for name in parent.command.list_commands(parent):
            if command := parent.command.get_command(parent, name):
                yield from contexts(click.Context(command, parent, name))


def _command_contract(context: click.Context) -> Contract:
    offers, requires = [], []
    arguments = [param for param in context.command.params if isinstance(param, click.Argument)]
    for param in context.command.params:
        traits = [f"accepts {choice}" for choice in getattr(param.type, "choices", ())]
        if param.multiple or param.nargs < 0:
            traits.append("repeats")
        if param.default and isinstance(param.default, str | int | float | Path):
            traits.append(f"defaults to {param.default}")
        if isinstance(param, click.Option):
            label = next(flag for flag in param.opts if flag.startswith("--"))
            offers += [flag if param.is_flag else f"{flag} VALUE" for flag in (*param.opts, *param.secondary_opts)]
            traits += [f"reads {name}" for name in registry.env_var_names(param, context)]
        else:
            label = f"argument {[argument.name for argument in arguments].index(param.name) + 1}"
            offers.append(label)
        offers += [f"{label} {trait}" for trait in traits]
        if param.required:
            requires.append(label)
    return {"offers": sorted(offers), "requires": requires}


def callable_contract(value: Any) -> Contract:
    """Return the public interface of a function or class: its parameters, attributes and methods."""
    offers, requires = [], []
    callables = {"": value}
    if inspect.isclass(value):
        bases = [base for base in value.__mro__ if base.__module__.startswith(("requorum", value.__module__))]
        names = {name for base in bases for name in (*vars(base), *inspect.get_annotations(base))}
        public = sorted(name for name in names if not name.startswith("_"))
        offers += [f".{name}" for name in public]
        callables |= {
            f".{name} ": method for name in public if inspect.isfunction(method := getattr(value, name, None))
        }
    for prefix, function in callables.items():
        for position, param in enumerate(_parameters(function)):
            if param.kind is not param.POSITIONAL_ONLY:
                offers.append(f"{prefix}{param.name}=")
            if param.kind is not param.KEYWORD_ONLY:
                offers.append(f"{prefix}{param.name}@{position}")
            if param.default is not param.empty and prefix:
                offers.append(f"{prefix}{param.name} is optional")
            if param.default is param.empty and not prefix:
                requires.append(param.name)
    return {"offers": sorted(item for item in offers if " self" not in item), "requires": requires}


def _parameters(function: Any) -> list[inspect.Parameter]:
    try:
        parameters = inspect.signature(function).parameters.values()
    except ValueError:  # an exception class without a constructor of its own
        return []
    return [param for param in parameters if param.kind not in (param.VAR_POSITIONAL, param.VAR_KEYWORD)]


def public_names(known: Interface) -> Iterator[str]:
    """Yield the documented entry points, and each type in their results that ``known`` lacks under any path."""
    table = MANUAL.read_text().partition("## Entry points")[2]
    contained: set[type] = set()
    for module, name in re.findall(r"`((?:operations|features)\.[\w.]+)\.(\w+)`", table):
        yield f"requorum.{module}:{name}"
        _collect_types(typing.get_type_hints(pkgutil.resolve_name(f"requorum.{module}:{name}"))["return"], contained)
    for name in (name for name in known if ":" in name):
        with contextlib.suppress(ImportError, AttributeError, TypeError):
            contained.discard(pkgutil.resolve_name(name))
    yield from (f"{kind.__module__}:{kind.__name__}" for kind in contained)


def _collect_types(hint: Any, collected: set[type]) -> None:
    parts = list(typing.get_args(hint))
    if inspect.isclass(hint) and dataclasses.is_dataclass(hint) and hint not in collected:
        collected.add(hint)
        parts += typing.get_type_hints(hint).values()
    for part in parts:
        _collect_types(part, collected)


def record() -> None:
    """Save the current interface as the baseline for compatibility checks.

    If the interface has breaking changes, exit with an error instead.
    """
    interface = current_interface(released())
    if breaks := list(breaking_changes(released(), interface)):
        raise SystemExit("\n".join(breaks))
    lines = (f" {json.dumps(name)}: {json.dumps(contract)}" for name, contract in sorted(interface.items()))
    RELEASED.write_text("{\n" + ",\n".join(lines) + "\n}\n")


if __name__ == "__main__":
    record()
