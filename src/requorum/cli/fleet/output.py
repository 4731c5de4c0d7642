"""Print a fleet report in the requested format."""

from pathlib import Path

from requorum.cli import options
from requorum.cli.fleet import metrics, page, table
from requorum.cli.fleet.scope import Values
from requorum.cli.terminal import console
from requorum.hosts.system.files import write_durably
from requorum.reports.fleet import FleetReport

_DOCUMENTS = {"prometheus": metrics.render, "html": page.render}


def report(result: FleetReport, values: Values) -> int:
    """Write the report as ``-o`` and ``--textfile`` ask, and return its exit code."""
    how = values["output"]
    if values["textfile"]:
        _write_metrics(result, values["textfile"])
    if how in _DOCUMENTS:
        console.print_document(_DOCUMENTS[how](result))
    elif options.is_machine_readable(how):
        from requorum.cli.render import common as render

        render.print_data(result, how)
    else:
        table.print_report(result, wide=how == "wide")
    return result.exit_code


def _write_metrics(result: FleetReport, path: Path) -> None:
    try:
        write_durably(path, metrics.render(result).encode(), 0o644)  # the exporter runs as another user
    except OSError as err:
        console.print_lines(f"warning: cannot write {path}: {err.strerror}", err=True)
