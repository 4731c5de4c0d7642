"""Teach mypy two things about messages.

- ``Code = codes_of(TABLE)`` is the ``Literal`` type of the table's keys.
- A ``Hint`` must not lose its commands unnoticed. mypy itself rejects one where a ``str`` is declared. This plugin
  rejects one that is formatted, and a hint that is made from the bare text of another.
"""

import ast
import re
from collections.abc import Callable
from pathlib import Path

from mypy import nodes, types
from mypy.checker import TypeChecker
from mypy.plugin import AttributeContext, DynamicClassDefContext, FunctionSigContext, MethodContext, Plugin
from mypy.plugins.dataclasses import replace_function_sig_callback

_HINT = "requorum.base.messages.hint.Hint"
_ERROR_HINT = "requorum.base.errors.RequorumError.hint"
_HINT_NAME = re.compile(r"hint|advice|remedy|\bfix")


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
        if fullname == _ERROR_HINT or _advice_field(self._class_named(owner)) == name:
            return _reject_bare_text
        return None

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


def _reject_bare_text(context: AttributeContext) -> types.Type:
    """Reject the text of a hint within an expression that may be a Hint, or in a variable that is named as one."""
    assert isinstance(context.api, TypeChecker)
    if context.is_lvalue:
        return context.default_attr_type
    accepts_hint = any(map(_may_be_hint, context.api.expr_checker.type_context))
    if accepts_hint or _assigns_hint(context.api.path, context.context.line):
        context.api.fail("This text lacks its commands; pass on advice instead", context.context)
    return context.default_attr_type


def _assigns_hint(path: str, line: int) -> bool:
    """Return whether a line is part of an assignment to a hint. mypy does not show a hook the enclosing statement."""
    for node in ast.walk(ast.parse(Path(path).read_bytes())):
        if isinstance(node, ast.Assign):
            target = node.targets[0]
        elif isinstance(node, ast.AugAssign | ast.AnnAssign | ast.NamedExpr):
            target = node.target
        else:
            continue
        if node.lineno <= line <= (node.end_lineno or line) and _HINT_NAME.search(ast.unparse(target)):
            return True
    return False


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
