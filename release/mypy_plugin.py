"""Teach mypy two things about messages.

- ``Code = codes_of(TABLE)`` is the ``Literal`` type of the table's keys.
- A ``Hint`` must not lose its commands unnoticed. mypy itself rejects one where a ``str`` is declared. This plugin
  rejects one that is formatted or converted, and the fields that hold only its text. That leaves ``Hint.text`` as the
  one way to drop them, and no other hint may be built from it.
"""

from collections.abc import Callable

from mypy import nodes, types
from mypy.checker import TypeChecker
from mypy.plugin import (
    AttributeContext,
    CheckerPluginInterface,
    DynamicClassDefContext,
    FunctionContext,
    FunctionSigContext,
    MethodContext,
    Plugin,
)
from mypy.plugins.dataclasses import replace_function_sig_callback

_HINT = "requorum.base.messages.hint.Hint"
_ERROR_HINT = "requorum.base.errors.RequorumError.hint"
_WARNING_TEXT = "requorum.base.messages.reasons.Reason.text"
_SHOW_MESSAGES = ("requorum.base.messages.", "requorum.cli.", "requorum.compat.")


class Messages(Plugin):
    """The plugin that ``pyproject.toml`` names."""

    def get_dynamic_class_hook(self, fullname: str) -> Callable[[DynamicClassDefContext], None] | None:
        """Return the hook for an assignment from the function ``fullname``."""
        return _define_type if fullname == "requorum.base.messages.code_tables.codes_of" else None

    def get_method_hook(self, fullname: str) -> Callable[[MethodContext], types.Type] | None:
        """Return the hook for a call of the method ``fullname``. mypy treats an f-string as calls of ``format``."""
        return _reject_formatting if fullname == "builtins.str.format" else None

    def get_attribute_hook(self, fullname: str) -> Callable[[AttributeContext], types.Type] | None:
        """Return the hook for a use of the attribute ``fullname``."""
        owner, _, name = fullname.rpartition(".")
        if fullname in (f"{_HINT}.text", _WARNING_TEXT):
            return _reject_text_in_hint
        if fullname == _ERROR_HINT or _advice_field(self._class_named(owner)) == name:
            return _reject_bare_advice
        return None

    def get_function_hook(self, fullname: str) -> Callable[[FunctionContext], types.Type] | None:
        """Return the hook for a call of the function or class ``fullname``."""
        return _reject_conversion if fullname == "builtins.str" else None

    def get_function_signature_hook(self, fullname: str) -> Callable[[FunctionSigContext], types.FunctionLike] | None:
        """Return the hook for the signature of the function or class ``fullname``."""
        if fullname == "dataclasses.replace":
            return self._replace_signature
        if _advice_field(self._class_named(fullname)):
            return lambda context: self._accepting_hint(context.default_signature)
        return None

    def _class_named(self, fullname: str) -> nodes.TypeInfo | None:
        symbol = self.lookup_fully_qualified(fullname) if fullname.startswith("requorum.") else None
        return symbol.node if symbol and isinstance(symbol.node, nodes.TypeInfo) else None

    def _accepting_hint(self, signature: types.CallableType) -> types.CallableType:
        """Let a function that builds a ``KeepsCommands`` take a Hint for the field that keeps them."""
        field, hint = _advice_field_of_result(signature), self._class_named(_HINT)
        if not hint or field not in signature.arg_names:
            return signature
        arg_types = list(signature.arg_types)
        position = signature.arg_names.index(field)
        arg_types[position] = types.UnionType([arg_types[position], types.Instance(hint, [])])
        return signature.copy_modified(arg_types=arg_types)

    def _replace_signature(self, context: FunctionSigContext) -> types.CallableType:
        signature = replace_function_sig_callback(context)
        field = _advice_field_of_result(signature)
        if field and isinstance(context.context, nodes.CallExpr) and field not in context.context.arg_names:
            context.api.fail(f"The copy loses its commands; pass the original's advice as {field}", context.context)
        return self._accepting_hint(signature)


def _advice_field(info: nodes.TypeInfo | None) -> str:
    """Return the field whose commands a class keeps, or an empty string."""
    symbol = info.get("_ADVICE_FIELD") if info else None
    declared = types.get_proper_type(symbol.type) if symbol else None
    return str(declared.value) if isinstance(declared, types.LiteralType) else ""


def _advice_field_of_result(signature: types.CallableType) -> str:
    result = types.get_proper_type(signature.ret_type)
    return _advice_field(result.type) if isinstance(result, types.Instance) else ""


def _may_be_hint(declared: types.Type | None) -> bool:
    proper = types.get_proper_type(declared)
    if isinstance(proper, types.UnionType):
        return any(map(_may_be_hint, proper.items))
    return isinstance(proper, types.Instance) and proper.type.has_base(_HINT)


def _reject_formatting(context: MethodContext) -> types.Type:
    if any(_may_be_hint(argument) for group in context.arg_types for argument in group):
        context.api.fail("Formatting a Hint drops its commands; use Hint(...), or its text", context.context)
    return context.default_return_type


def _shows_messages(api: CheckerPluginInterface) -> bool:
    """Return whether the module that is being checked may use the text of a hint without saying so."""
    assert isinstance(api, TypeChecker)
    return not api.tree.fullname.startswith("requorum.") or api.tree.fullname.startswith(_SHOW_MESSAGES)


def _reject_conversion(context: FunctionContext) -> types.Type:
    arguments = [argument for group in context.arg_types for argument in group]
    if any(map(_may_be_hint, arguments)) and not _shows_messages(context.api):
        context.api.fail("Converting a Hint drops its commands; pass it on, or use its text", context.context)
    return context.default_return_type


def _reject_bare_advice(context: AttributeContext) -> types.Type:
    if not context.is_lvalue and not _shows_messages(context.api):
        context.api.fail("This text lacks its commands; use advice instead", context.context)
    return _reject_text_in_hint(context)


def _reject_text_in_hint(context: AttributeContext) -> types.Type:
    assert isinstance(context.api, TypeChecker)
    if not context.is_lvalue and any(map(_may_be_hint, context.api.expr_checker.type_context)):
        context.api.fail("This text lacks its commands; pass on advice instead", context.context)
    return context.default_attr_type


def _define_type(context: DynamicClassDefContext) -> None:
    api, call = context.api, context.call
    table, *others = call.args
    keys = [*others, *_keys(api.modules[api.cur_mod_id], table)]
    codes = [key.value for key in keys if isinstance(key, nodes.StrExpr)]
    if len(keys) == len(others) or len(codes) != len(keys):
        api.fail("codes_of needs the name of a dict in this module, whose keys are string literals", call)
        return
    target = types.UnionType([types.LiteralType(code, api.named_type("builtins.str")) for code in codes])
    alias = nodes.TypeAlias(target, api.qualified_name(context.name), api.cur_mod_id, call.line, call.column)
    api.add_symbol_table_node(context.name, nodes.SymbolTableNode(nodes.GDEF, alias))


def _keys(module: nodes.MypyFile, table: nodes.Expression) -> list[nodes.Expression | None]:
    """Return the keys of the dict that ``module`` assigns to the name ``table``."""
    for statement in module.defs:
        if isinstance(statement, nodes.AssignmentStmt) and isinstance(statement.rvalue, nodes.DictExpr):
            name = statement.lvalues[0]
            if isinstance(name, nodes.NameExpr) and isinstance(table, nodes.NameExpr) and name.name == table.name:
                return [key for key, _ in statement.rvalue.items]
    return []


def plugin(_version: str) -> type[Plugin]:
    """Return the plugin to mypy."""
    return Messages
