"""Print a fleet report in the requested format."""

from requorum.cli import options
from requorum.cli.fleet import metrics, page, table
from requorum.cli.fleet.scope import Values
from requorum.cli.terminal import console
from requorum.reports.fleet import FleetReport

_DOCUMENTS = {"prometheus": metrics.render, "html": page.render}


def report(result: FleetReport, values: Values) -> int:
    """Write the report as ``-o`` and ``--textfile`` ask, and return its exit code."""
    how = values["output"]
    if values["textfile"]:
        metrics.write(values["textfile"], metrics.render(result))
    if how in _DOCUMENTS:
        console.print_document(_DOCUMENTS[how](result))
    elif options.is_machine_readable(how):
        from requorum.cli.render import common as render

        render.print_data(result, how)
    else:
        table.print_report(result, wide=how == "wide")
    return result.exit_code
