"""A page for each kind of error, with every message and its hint, read from the code that raises them."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import requorum
from manual.pages import ENGLISH, LANGUAGES, NOTICE, Both
from requorum import errors

KINDS: dict[type[errors.RequorumError], tuple[str, Both, Both]] = {
    errors.RequorumError: (
        "failed",
        ("Failed", "失败"),
        (
            (
                "Nothing was changed. Mend what the message names, and type the command again. In the middle of a run the same "
                "message ends with exit code 7, and says how to go on."
            ),
            "没有任何改动。修好消息指出的问题，再输入一次命令。如果发生在一次运行的中途，同样的消息会以退出码 7 结束，并说明如何继续。",
        ),
    ),
    errors.UsageError: (
        "usage",
        ("Wrong usage", "用法错误"),
        ("An argument, an option, an inventory or a plan cannot be read.", "某个参数、选项、清单或计划无法读取。"),
    ),
    errors.Refused: (
        "refused",
        ("Refused", "已拒绝"),
        (
            "Going on could lose data. Do not work around it by hand: the hint says what makes it safe.",
            "继续下去可能丢失数据。不要手工绕过：提示（hint）说明了怎样做才安全。",
        ),
    ),
    errors.Unreachable: (
        "unreachable",
        ("Hosts unreachable", "主机不可达"),
        (
            "Nothing was changed. `--wait 10m` waits for hosts that boot.",
            "没有任何改动。`--wait 10m` 会等待正在启动的主机。",
        ),
    ),
    errors.NoSource: (
        "no-source",
        ("Nothing to rebuild from", "没有可用的恢复来源"),
        (
            "No disk holds anything usable. Name a backup with `--snapshot`.",
            "磁盘上没有可用的数据。用 `--snapshot` 指定一份备份。",
        ),
    ),
    errors.StoppedMidway: (
        "stopped-midway",
        ("Stopped midway", "中途停止"),
        (
            "The old data is kept. `requorum resume RUN` goes on, `requorum rollback RUN` puts everything back.",
            "旧数据仍然保留。`requorum resume RUN` 继续，`requorum rollback RUN` 恢复原状。",
        ),
    ),
    errors.Locked: (
        "locked",
        ("Locked by another run", "被另一次运行锁定"),
        ("Ask whoever the message names before you take the lock.", "接管锁之前，先问问消息里提到的那个人。"),
    ),
}
_HOW = (
    "Search this page for a few words of your message. `…` stands for what is filled in.",
    "用消息里的几个词在本页搜索。消息保持程序输出的英文原样；`…` 代表运行时填入的内容。",
)


def pages() -> Iterator[tuple[str, str]]:
    """Each page by its path below ``docs``."""
    raised = _raised()
    for error, (name, title, advice) in KINDS.items():
        items = "".join(
            f"- ``{message} ``\n"
            + (f"  <br>hint: ``{hint} ``\n" if _tells(hint) else "")
            + (f"  <br>code: [`{own_code}`](../codes.md#errors)\n" if own_code else "")
            for kind, message, hint, own_code in raised
            if kind == error.__name__ and (_tells(message) or _tells(hint))
        )
        for language, end in LANGUAGES.items():
            code = f"{'exit code' if language == ENGLISH else '退出码'} {error.exit_code}"
            text = f"{NOTICE}# {title[language]} ({code})\n\n{advice[language]}\n\n{_HOW[language]}\n\n{items}"
            yield f"errors/{name}{end}", text


def _raised() -> list[tuple[str, str, str, str]]:
    """Kind, message, hint and code of every error that the code makes."""
    trees = [ast.parse(path.read_text()) for path in sorted(Path(requorum.__file__).parent.rglob("*.py"))]
    nodes = [node for tree in trees for node in ast.walk(tree)]
    kinds = {error.__name__: error.__name__ for error in KINDS} | {"self.fail": errors.UsageError.__name__}
    for node in nodes:
        if isinstance(node, ast.ClassDef) and node.bases and ast.unparse(node.bases[0]) in kinds:
            kinds.setdefault(node.name, kinds[ast.unparse(node.bases[0])])
    calls = [(kinds.get(ast.unparse(node.func)), node) for node in nodes if isinstance(node, ast.Call) and node.args]
    return sorted(
        {
            (kind, _text(call.args[0]), _keyword(call, "hint"), _keyword(call, "code").strip("…"))
            for kind, call in calls
            if kind
        }
    )


def _keyword(call: ast.Call, name: str) -> str:
    return next((_text(word.value) for word in call.keywords if word.arg == name), "")


def _text(node: ast.expr) -> str:
    if isinstance(node, ast.Constant):
        return str(node.value).replace("\n", " ")
    if isinstance(node, ast.IfExp):
        return _text(node.body)
    parts = (
        node.values
        if isinstance(node, ast.JoinedStr)
        else [node.left, node.right]
        if isinstance(node, ast.BinOp)
        else []
    )
    return re.sub("…+", "…", "".join(map(_text, parts))) or "…"


def _tells(text: str) -> bool:
    return bool(re.search("[a-z]{3}", text))
