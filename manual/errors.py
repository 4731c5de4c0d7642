"""Generate docs/reference/errors.md, which lists the error messages by exit code."""

import re

from manual import pages, templates
from requorum.base import errors

ADVICE: dict[type[errors.RequorumError], pages.Bilingual] = {
    errors.RequorumError: (
        "The command failed and nothing was changed. Fix the reported problem and rerun the command.",
        "命令失败，未做任何改动。请解决消息中指出的问题，然后重新运行命令。",
    ),
    errors.UsageError: (
        "An argument, option, inventory or plan is invalid or unreadable. Correct it and rerun the command.",
        "参数、选项、清单或计划无效或无法读取。请修正后重新运行命令。",
    ),
    errors.Refused: (
        "A safety check refused the operation. Follow the hint; a manual workaround could lose data.",
        "安全检查拒绝了此操作。请按提示（hint）处理，手动绕过可能导致数据丢失。",
    ),
    errors.Unreachable: (
        "Hosts are unreachable and nothing was changed. Add `--wait 10m` to wait for hosts that are booting.",
        "主机不可达，未做任何改动。如果主机正在启动，可加上 `--wait 10m` 等待。",
    ),
    errors.NoSource: (
        "No disk has usable data. Supply a backup with `--snapshot`.",
        "所有磁盘上都没有可用数据。请用 `--snapshot` 指定备份。",
    ),
    errors.StoppedMidway: (
        "The run stopped partway. Run `requorum resume RUN` to continue, or `requorum rollback RUN` to undo it.",
        "运行中途停止。执行 `requorum resume RUN` 继续，或执行 `requorum rollback RUN` 回滚。",
    ),
    errors.Locked: (
        "Another run holds the lock. Contact the operator named in the message before you take it over.",
        "锁被另一次运行持有。接管之前，请先联系消息中提到的操作人员。",
    ),
}
_INTRODUCTION = """# Error messages

Search this page for a few words of your error message. An ellipsis (…) marks text that is filled in at run time. \
[Reason codes](messages.md) explains each code. Errors without a hint or a code are not listed.

Once a run has changed something, the errors listed under 1 and 5 [exit with 7](exit-codes.md) instead."""


def page() -> pages.Page:
    """Return the page of error messages."""
    blocks = [_INTRODUCTION]
    for error, (advice, _) in ADVICE.items():
        rows = [
            (
                pages.to_markdown(template.message or "…"),
                pages.to_markdown(template.hint),
                f"`{template.code}`" if template.code else "",
            )
            for template in templates.collect()
            if template.kind == error.__name__ and _helps(template)
        ]
        blocks += [f"## Exit code {error.exit_code}", advice, pages.table(("Message", "Hint", "Code"), rows)]
    return "reference/errors.md", pages.join(*blocks)


def _helps(template: templates.Template) -> bool:
    """Return whether a reader can search for a row, and learns more from it than the message."""
    return len(re.findall("[a-z]{2,}", template.message)) >= 2 and bool(template.hint or template.code)
