"""Print a fleet report in the requested format. In a table, each next command has its own line, so it can be copied."""

from collections.abc import Sequence
from dataclasses import replace

from requorum.base.messages.long_lists import abridged
from requorum.base.messages.phrases import format_count
from requorum.cli import options
from requorum.cli.fleet import metrics, page, rows
from requorum.cli.fleet.scope import Values
from requorum.cli.terminal import console, text
from requorum.cli.terminal.current_call import CallOptions
from requorum.features.fleet.engine import Scope
from requorum.features.fleet.model import Cluster
from requorum.features.fleet.reports import ClusterResult, FleetReport, FleetRow

_SCREEN_ROWS = 20
"""The number of rows after which a terminal omits the clusters that are ok."""
_MAX_CELL_COLUMNS = 40
_MIN_SUMMARY_COLUMNS = 30
_GAP = "  "
_DOCUMENTS = {"prometheus": metrics.render, "html": page.render}


def report(result: FleetReport, scope: Scope, values: Values) -> int:
    """Write the report as ``-o`` and ``--textfile`` ask, and return its exit code."""
    how, result = values["output"], with_options(result, scope)
    if values["textfile"]:
        metrics.write(values["textfile"], metrics.render(result))
    if how in _DOCUMENTS:
        console.print_document(_DOCUMENTS[how](result))
    elif options.is_machine_readable(how):
        from requorum.cli.render import common as render

        render.print_data(result, how)
    else:
        print_table(result, wide=how == "wide")
    return result.exit_code


def with_options(result: FleetReport, scope: Scope) -> FleetReport:
    """Add the fleet's or the cluster's options to every command. Without them, it could act on another cluster."""
    clusters = {cluster.name: cluster for cluster in (*scope.clusters, *scope.unusable)}
    return replace(result, clusters=tuple(_complete(row, clusters[row.name], scope) for row in result.clusters))


def _complete(row: FleetRow, cluster: Cluster, scope: Scope) -> FleetRow:
    select = ("--cluster", cluster.select) if cluster.select else ()
    call = CallOptions(("-i", str(cluster.inventory), *select, *scope.args), foreign_runs=True)
    steps, complete = call.complete(row.next, refused=row.state == "refused"), call.add_to_commands
    results = tuple(
        replace(
            item, summary=complete(item.summary), details=tuple(map(complete, item.details)), hint=complete(item.hint)
        )
        for item in row.results
    )
    command = steps[0].command if steps else ""
    row = replace(row, backup_problem=complete(row.backup_problem), archive_problem=complete(row.archive_problem))
    return replace(row, summary=complete(row.summary), next=steps, next_command=command, results=results)


def print_table(report: FleetReport, *, wide: bool) -> None:
    """Print the table, the notes and the totals. ``wide`` adds each cluster's labels and details."""
    screen = console.console()
    _print_table(screen, report, wide=wide, advice=True)
    screen.print()
    for note in report.notes:
        screen.print(f"note: {note}")
    states = [row.state for row in report.clusters]
    totals = f"fleet {report.fleet}, {format_count(len(states), 'cluster')}: {rows.format_states(states)}"
    if (down := sum(row.down for row in report.clusters)) > states.count("down"):
        totals += f" ({down} down in all)"
    screen.print(console.styled((totals, "bold")))
    if len(states) > _SCREEN_ROWS and report.exit_code:  # the first rows may have scrolled away
        screen.print(f"{states[0]}: {abridged([row.name for row in report.clusters if row.state == states[0]])}")


def print_result(result: ClusterResult) -> None:
    """Print one result as lines of a log."""
    details = (detail for detail in result.details if detail not in result.summary)
    hint = [f"hint: {result.hint}"] if result.hint else []
    console.print_lines(*details, f"{result.cluster}: {result.state}: {result.summary}", *hint)


def print_preview(report: FleetReport) -> None:
    """Print the plans to standard error, ahead of the prompt."""
    screen = console.console(err=True)
    screen.print()
    _print_table(screen, report, wide=False, advice=False)
    for note in report.notes:
        screen.print(f"note: {note}")


def _print_table(screen: console.Screen, report: FleetReport, *, wide: bool, advice: bool) -> None:
    limit = _SCREEN_ROWS if screen.is_terminal and not wide else len(report.clusters)
    shown = [row for number, row in enumerate(report.clusters) if number < limit or row.state != "ok"]
    header = ["cluster", "state", *(("check", "backup") if report.command == "status" else ())]
    cells = [
        [text.printable(row.name), row.state, rows.age(row.last_check, report.at), rows.age(row.last_backup, report.at)]
        for row in shown
    ]
    if any(map(rows.archive_lag, shown)):
        for line, row in zip(cells, shown, strict=True):
            line.insert(len(header), rows.archive_lag(row) or "-")
        header.append("archive lag")
    widths = [
        max(width for width in map(text.width, column) if width <= _MAX_CELL_COLUMNS)
        for column in zip(header, *cells, strict=False)
    ]
    _print_row(screen, console.styled(("".join(_padded(header, widths)), "bold")), console.styled(("summary", "bold")))
    for row, line in zip(shown, cells, strict=True):
        name, state, *ages = _padded(line, widths)
        _print_row(screen, console.styled(name, (state, rows.style(row.state)), *ages), console.styled(row.summary))
        for label, value in _extra_lines(row, report, wide=wide) if advice else ():
            screen.print(console.styled((f"{_GAP}{label}:", "cyan" if label == "next" else "dim"), f" {value}"))
    if omitted := len(report.clusters) - len(shown):
        screen.print(f"... and {omitted} more in state ok; -o wide lists them")


def _padded(cells: Sequence[str], widths: Sequence[int]) -> list[str]:
    return [cell + " " * (width - text.width(cell)) + _GAP for cell, width in zip(cells, widths, strict=False)]


def _print_row(screen: console.Screen, cells: console.StyledText, summary: console.StyledText) -> None:
    """Print a row. On a terminal, wrap the summary in its column, or put it below if that is too narrow."""
    room = screen.width - cells.cell_len
    if not screen.is_terminal or summary.cell_len <= room:
        lines = [cells + summary]
    elif room < _MIN_SUMMARY_COLUMNS:
        lines = [cells, console.styled(_GAP) + summary]
    else:
        first, *rest = summary.wrap(screen, room)
        lines = [cells + first, *(console.styled(" " * cells.cell_len) + line for line in rest)]
    for line in lines:
        line.rstrip()
        screen.print(line)


def _extra_lines(row: FleetRow, report: FleetReport, *, wide: bool) -> list[tuple[str, str]]:
    lines = []
    if wide:
        labels = ",".join(f"{key}={value}" for key, value in row.labels.items())
        lines = [("labels", labels), ("priority", str(row.priority or "")), *rows.details(row, report)]
    elif row.exit_code and report.command != "status":  # a recovery cannot be repeated to see its warnings
        notes = (detail for result in row.results if result.operation == "recover" for detail in result.details)
        lines = rows.without_repeats(row, (("note", detail) for detail in notes))
    hint = rows.hint(row) if wide or row.exit_code or len(report.clusters) == 1 else ""
    command = row.next[0].line if row.next else row.next_command
    return [line for line in (*rows.facts(row), *lines, ("hint", hint), ("next", command)) if line[1]]
