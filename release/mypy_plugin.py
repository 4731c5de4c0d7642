"""Make mypy treat ``Code = codes_of(TABLE)`` as the ``Literal`` type of the table's keys."""

from collections.abc import Callable

from mypy import nodes, types
from mypy.plugin import DynamicClassDefContext, Plugin


class CodeTables(Plugin):
    """The plugin that ``pyproject.toml`` names."""

    def get_dynamic_class_hook(self, fullname: str) -> Callable[[DynamicClassDefContext], None] | None:
        """Return the hook for an assignment from the function ``fullname``."""
        return _define_type if fullname == "requorum.base.messages.code_tables.codes_of" else None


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
    return CodeTables
