"""Programs written against an earlier release keep working."""

import importlib
import inspect
import pkgutil

import click
import pytest

from release import interface

CONTEXTS = {context.command_path: context for context in interface.contexts()}


def test_released_interface_is_unbroken_and_fully_recorded():
    released = interface.released()
    current = interface.current_interface(released)
    assert not list(interface.breaking_changes(released, current))
    assert current == released, "record the additions: ./dev run python -m release.interface"


@pytest.mark.parametrize(
    ("new", "breaks"),
    [
        (lambda a, b=1, d=3, *, c=2: None, False),
        (lambda a=0, b=1, c=2: None, False),
        (lambda a, b=1: None, True),
        (lambda a, b, *, c=2: None, True),
        (lambda a, d=3, b=1, *, c=2: None, True),
        (lambda z, b=1, *, c=2: None, True),
    ],
    ids=["added", "relaxed", "removed", "required", "moved", "renamed"],
)
def test_only_incompatible_signature_changes_are_breaking(new, breaks):
    old = interface.callable_contract(lambda a, b=1, *, c=2: None)
    assert bool(list(interface.breaking_changes({"f": old}, {"f": interface.callable_contract(new)}))) == breaks


def test_removing_a_name_is_a_breaking_change():
    old = {"requorum.errors:Removed": {"offers": [], "requires": []}}
    assert list(interface.breaking_changes(old, interface.current_interface(old))) == [
        "requorum.errors:Removed is gone"
    ]


def options_set(command):
    """Return the value that the environment gives each option of a command, by its flags."""
    context = CONTEXTS[command]
    values = {tuple(param.opts): param.resolve_envvar_value(context) for param in context.command.params}
    return {flags: value for flags, value in values.items() if value}


def test_each_documented_variable_sets_its_option_and_no_other(monkeypatch):
    cases = [
        (command, tuple(param.opts), flag)
        for command, context in CONTEXTS.items()
        for param in context.command.params
        for flag in param.opts
        if isinstance(param, click.Option) and flag.startswith("--")
    ]
    assert len(cases) > 300
    for command, flags, flag in cases:
        with monkeypatch.context() as patch:
            patch.setenv(f"{command} {flag[2:]}".upper().replace(" ", "_").replace("-", "_"), "1")
            assert options_set(command) == {flags: "1"}


@pytest.mark.parametrize("command", ["plan", "recover", "rebuild"])
def test_the_former_source_variable_works_and_yields_to_the_documented_one(command, monkeypatch):
    monkeypatch.setenv(f"REQUORUM_{command.upper()}_SOURCE_ID", "m1: db + own log")
    assert options_set(f"requorum {command}") == {("--source",): "m1: db + own log"}
    monkeypatch.setenv(f"REQUORUM_{command.upper()}_SOURCE", "new")
    assert options_set(f"requorum {command}") == {("--source",): "new"}


def test_the_inventory_of_a_command_overrides_the_shared_one(monkeypatch):
    monkeypatch.setenv("ANSIBLE_INVENTORY", "shared")
    monkeypatch.setenv("REQUORUM_SURVEY_INVENTORY", "own")
    assert options_set("requorum survey") == {("-i", "--inventory"): "own"}


def test_a_bad_value_names_its_variable(monkeypatch):
    monkeypatch.setenv("REQUORUM_SURVEY_OUTPUT", "jsn")
    with pytest.raises(click.BadParameter) as caught:
        CONTEXTS["requorum survey"].command.make_context("survey", [], CONTEXTS["requorum"])
    assert "REQUORUM_SURVEY_OUTPUT" in caught.value.format_message()


def test_every_declared_name_is_an_entry_point_or_in_a_result_or_was_released():
    """An ``__all__`` tells a caller that a name is public, so none may be added to one by accident."""
    public = {
        id(pkgutil.resolve_name(name)) for name in interface.current_interface(interface.released()) if ":" in name
    }
    packages = [importlib.import_module(f"requorum.{name}") for name in ("operations", "reports", "features")]
    paths = [it.name for package in packages for it in pkgutil.walk_packages(package.__path__, f"{package.__name__}.")]
    modules = [importlib.import_module(path) for path in paths if not path.endswith("interface")]
    declared = [getattr(module, name) for module in modules for name in getattr(module, "__all__", ())]
    assert [it for it in declared if (inspect.isclass(it) or inspect.isfunction(it)) and id(it) not in public] == []
