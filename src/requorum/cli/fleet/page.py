"""Render a fleet report as one HTML page that loads nothing and runs no script."""

import base64
import hashlib
import html
from collections.abc import Iterable
from importlib import resources

from requorum.cli.fleet import rows
from requorum.cli.terminal.text import printable
from requorum.grammar import format_count
from requorum.reports.fleet import FleetReport, FleetRow


class _Markup(str):
    """HTML that is already escaped."""

    __slots__ = ()


def _tag(name: str, /, *children: str, **attributes: str) -> _Markup:
    """Return an element, with its text and attributes escaped. Write ``class_`` for the ``class`` attribute."""
    pairs = "".join(f' {key.rstrip("_")}="{html.escape(printable(value))}"' for key, value in attributes.items())
    content = "".join(child if isinstance(child, _Markup) else html.escape(printable(child)) for child in children)
    return _Markup(f"<{name}{pairs}>" + ("" if name == "input" else f"{content}</{name}>\n"))


def render(report: FleetReport) -> str:
    """Return the page."""
    counts = rows.count_states(row.state for row in report.clusters)
    style = _style(counts)
    digest = base64.b64encode(hashlib.sha256(style.encode()).digest()).decode()
    policy = f"default-src 'none'; style-src 'sha256-{digest}'; base-uri 'none'; form-action 'none'"
    total = len(report.clusters)
    origin = f"{format_count(total, 'cluster')} · fleet {report.command} · {report.engine} engine · as of {report.at}"
    filters = [_filter(state, count, rows.severity(state)) for state, count in counts.items()]
    body = _tag(
        "main",
        _tag("h1", "Fleet ", _tag("bdi", report.fleet)),
        _tag("p", origin, class_="muted"),
        _tag("fieldset", _tag("legend", "Show by state"), _filter("all", total, "all", checked=""), *filters),
        *(_tag("p", note, class_="note") for note in report.notes),
        _table(report),
    )
    return (
        '<!doctype html>\n<html lang="en">\n<head>\n<meta charset="utf-8">\n'
        f'<meta http-equiv="Content-Security-Policy" content="{policy}">\n'
        '<meta name="viewport" content="width=device-width, initial-scale=1">\n'
        f"{_tag('title', f'Fleet {report.fleet}')}<style>{style}</style>\n</head>\n{_tag('body', body)}</html>\n"
    )


def _style(states: Iterable[str]) -> str:
    """Return the style sheet, with a rule for each filter. A printout always has every row."""
    filters = "".join(f"main:has(#{state}:checked) tbody tr:not(.{state}) {{ display: none }}\n" for state in states)
    return resources.files(__package__).joinpath("page.css").read_text("utf-8") + f"@media screen {{\n{filters}}}\n"


def _filter(state: str, count: int, severity: str, **attributes: str) -> _Markup:
    button = _tag("input", type="radio", name="state", id=state, **attributes)
    return _tag("label", button, _tag("b", str(count)), state, class_=severity)


def _table(report: FleetReport) -> _Markup:
    ages = ("Check age", "Backup age") if report.command == "status" else ()
    header = (_tag("th", title, scope="col") for title in ("Cluster", "State", *ages, "Summary and next command"))
    lines = (_row(row, report, _age_cells(row, report.at) if ages else []) for row in report.clusters)
    return _tag("table", _tag("thead", _tag("tr", *header)), _tag("tbody", *lines))


def _age_cells(row: FleetRow, now: str) -> list[_Markup]:
    return [
        _tag(
            "td", rows.age(time, now), title=time, class_=f"{operation} late" if operation in row.overdue else operation
        )
        for operation, time in (("check", row.last_check), ("backup", row.last_backup))
    ]


def _row(row: FleetRow, report: FleetReport, ages: list[_Markup]) -> _Markup:
    labels = [f"{key}={value}" for key, value in row.labels.items()]
    labels += [f"priority {row.priority}"] if row.priority else []
    details = [_tag("li", f"{label}: {text}") for label, text in rows.details(row, report)]
    return _tag(
        "tr",
        _tag("th", _tag("bdi", row.name), _tag("small", ", ".join(labels), class_="muted"), scope="row"),
        _tag("td", _tag("span", row.state, class_=f"state {rows.severity(row.state)}")),
        *ages,
        _tag(
            "td",
            _tag("p", row.summary),
            _tag("p", hint, class_="muted") if (hint := rows.hint(row)) else "",
            _tag("code", row.next_command) if row.next_command else "",
            _tag("details", _tag("summary", "Details"), _tag("ul", *details)) if details else "",
        ),
        class_=row.state,
    )
