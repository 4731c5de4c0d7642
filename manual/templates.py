"""Extract message templates from requorum's source code, with an ellipsis for each part computed at run time."""

import ast
import functools
import re
from dataclasses import dataclass
from pathlib import Path

import requorum
from requorum.base import errors

_REASON_TYPES = ("Finding", "Reason", "Refusal")
_ADVICE = re.compile(r"[;.] ((?:add|pass|rerun|run|use) `.*)", re.IGNORECASE)


@dataclass(frozen=True, slots=True, order=True)
class Template:
    """The text of one error, warning, finding or refusal.

    - ``kind``: the name of a class in ``requorum.base.errors``, or ``Finding``, ``Reason`` or ``Refusal``
    - ``message``: the message, or an empty string if it is computed entirely at run time
    - ``hint``: the hint, or else the advice at the end of a warning or finding; may be empty
    - ``code``: the reason code, or an empty string if the call does not spell it out
    """

    kind: str
    message: str
    hint: str
    code: str


@functools.cache
def collect() -> tuple[Template, ...]:
    """Return the distinct templates in the source code, sorted."""
    paths = sorted(Path(requorum.__file__).parent.rglob("*.py"))
    nodes = [node for path in paths for node in ast.walk(ast.parse(path.read_text()))]
    error_names = [name for name, value in vars(errors).items() if hasattr(value, "exit_code")]
    kinds = {name: name for name in (*error_names, *_REASON_TYPES)} | {"self.fail": "UsageError"}
    for node in nodes:
        if isinstance(node, ast.ClassDef) and node.bases and (kind := kinds.get(ast.unparse(node.bases[0]))):
            kinds.setdefault(node.name, kind)
    calls = [(kinds.get(ast.unparse(node.func)), node) for node in nodes if isinstance(node, ast.Call)]
    return tuple(sorted({_template(kind, call) for kind, call in calls if kind}))


def _template(kind: str, call: ast.Call) -> Template:
    positional = ("code", "subject", "text") if kind == "Reason" else ("text",)
    arguments = dict(zip(positional, call.args, strict=False))
    arguments |= {keyword.arg: keyword.value for keyword in call.keywords if keyword.arg}
    texts = (_render(arguments.get(name)) for name in ("text", "hint"))
    message, hint = (text if re.search("[a-z]{3}", text) else "" for text in texts)
    if not hint and kind in _REASON_TYPES and (advice := _ADVICE.search(message)):
        hint = advice[1]
    code = arguments.get("code")
    return Template(kind, message, hint, str(code.value) if isinstance(code, ast.Constant) else "")


def _render(node: ast.expr | None) -> str:
    """Return the literal text of a string expression. Only the first branch of a conditional expression is used."""
    match node:
        case ast.Constant():
            text = str(node.value)
        case ast.IfExp():
            text = _render(node.body)
        case ast.JoinedStr():
            text = "".join(map(_render, node.values))
        case ast.BinOp():
            text = _render(node.left) + _render(node.right)
        case ast.Call(func=ast.Name(id="Hint")):
            text = "".join(map(_render, node.args))
        case ast.Call(func=ast.Name(id="suggest")):
            text = f"`requorum {' '.join(map(_render, node.args))}`"
        case ast.Call(func=ast.Attribute(attr="when" | "blocked" | "with_blank", value=command)):
            text = _render(command)
        case _:
            text = "…"
    return re.sub("…+", "…", text)
