"""Output helpers that several commands share: JSON, YAML, tables and byte counts."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import msgspec
from rich.table import Table

from requorum.base.messages.long_lists import grouped_warnings
from requorum.base.messages.reasons import reasons_of
from requorum.base.messages.suggestion import Suggestion
from requorum.cli import options
from requorum.cli.terminal import console, current_call

if TYPE_CHECKING:
    from requorum.plans.model import Plan
    from requorum.runs.verify.prove import Proof


def print_data(value: Any, output_format: str, names: Sequence[str] = ()) -> None:
    """Print ``value`` as JSON, as YAML or through a JSONPath template, or print ``names`` for the "name" format.

    IDs stay numeric, as in etcd's own JSON output.
    """
    if output_format == "name":
        console.print_document("".join(f"{console.printable(name)}\n" for name in names))
        return
    if output_format.startswith(options.JSONPATH):
        from requorum.cli import jsonpath

        console.print_document(
            jsonpath.evaluate(output_format.removeprefix(options.JSONPATH), msgspec.to_builtins(value))
        )
        return
    json = msgspec.json.format(msgspec.json.encode(value), indent=2).decode()
    if output_format == "json":
        console.print_document(console.escape_json(json) + "\n")
        return
    from requorum.base.serialization import yaml_writer

    printable = all(line.isprintable() for line in json.split("\n"))
    console.print_document(yaml_writer.report(msgspec.to_builtins(value), allow_unicode=printable))


def print_plan_data(plan: "Plan", output_format: str, step: Suggestion) -> None:
    """Print a plan with the command that performs it. A stored plan has no such field."""
    print_data(msgspec.to_builtins(plan) | {"next": current_call.complete([step])}, output_format, [plan.run])


def new_table(*columns: str, gap: int = 2) -> Table:
    """Return an empty borderless table. A column whose name starts with ``>`` is right-aligned."""
    result = Table(box=None, pad_edge=False, header_style="bold", padding=(0, gap, 0, 0))
    for name in columns:
        result.add_column(name.lstrip(">"), justify="right" if name.startswith(">") else "left", overflow="fold")
    if columns[:1] in (("member",), ("host",)):
        result.columns[0].no_wrap = True  # names often differ only in their last character
    return result


def print_status_table(verification: "Proof", *, wide: bool = False) -> None:
    """Print the member status table, in the style of ``etcdctl endpoint status``."""
    wide_columns = ("endpoint", ">revision", "learner") if wide else ()
    status_table = new_table(
        "member", "id", "version", ">db size", "leader", ">term", ">index", ">applied", "errors", *wide_columns
    )
    for row in verification.rows:
        cells = [row.member, row.id, row.version, format_size(row.db_size), str(row.leader).lower()]
        cells += [str(row.term), str(row.index), str(row.applied), "; ".join(row.errors)]
        status_table.add_row(*cells, *((row.endpoint, str(row.revision), str(row.learner).lower()) if wide else ()))
    console.console().print(status_table)


def print_verification(verification: "Proof", *, wide: bool = False) -> None:
    """Print the result of verifying a cluster: the status table, the common revision and hash, and any warnings."""
    screen = console.console()
    print_status_table(verification, wide=wide)
    if verification.hash:
        screen.print(
            f"every member is at revision {verification.revision} with hash {verification.hash}; "
            f"cluster ID {verification.cluster_id}"
        )
    for warning in grouped_warnings(reasons_of(verification)):
        screen.print(console.styled(("warning: ", "yellow"), warning))
    for note in verification.notes:
        screen.print(f"note: {note}", soft_wrap=True)


def format_size(count: int) -> str:
    """Format a byte count with a decimal unit, such as "135 kB"."""
    value = float(count)
    for unit in ("B", "kB", "MB", "GB"):
        if value < 1000 or unit == "GB":
            return f"{value:.0f} {unit}" if unit == "B" or value >= 10 else f"{value:.1f} {unit}"
        value /= 1000
    raise AssertionError
