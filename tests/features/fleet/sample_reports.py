"""Fleet reports for the tests of the table and the HTML page."""

from requorum.base.shell import shellwords
from requorum.features.fleet.reports import Approval, ClusterResult, FleetReport, FleetRow

NOW = "2026-03-04T12:00:00Z"
HOSTILE = (
    "<script>document.title='changed'</script>",
    '"><img src=/image onerror="document.title=1">',
    "</title></style></td></table><!--",
    "' autofocus onfocus='document.title=1",
    "&lt;b&gt; [red]{0}%s $(false) `false`",
    "\x1b[2J\x1b]0;title\x07\r\nforged\u202e",
    "北京机房 אשכול",
    "w" * 200,
)


def row(name, state="ok", summary="healthy", *, text="", **fields):
    """Return a row. ``text`` fills the hint, the details and the approver."""
    common = {"state": state, "exit_code": int(state != "ok"), "summary": summary}
    extra = {"hint": text, "details": (text,), "approval": Approval(digest=text, by=text, at=NOW)} if text else {}
    result = ClusterResult(cluster=name, operation="check", batch="b", **common, **extra)
    command = "" if state == "ok" else shellwords.requorum("fleet", "approve", name)
    defaults = {"labels": {}, "priority": 0, "next_command": command, "last_check": "2026-03-04T09:00:00Z"}
    return FleetRow(name=name, results=(result,), **common, **defaults | fields)


def report(*rows, fleet="production", command="status", notes=()):
    """Return a report with these rows."""
    return FleetReport(
        fleet=fleet,
        command=command,
        engine="local",
        at=NOW,
        exit_code=rows[0].exit_code,
        periods={},
        clusters=rows,
        notes=notes,
    )


def hostile():
    """Return a report with hostile text in every field that a file or a host supplies."""
    rows = [row(text, "down", text, text=text, labels={text: text}, last_backup=text) for text in HOSTILE]
    return report(*rows, row("fine"), fleet=HOSTILE[2], notes=HOSTILE)
