"""Render a fleet report as one HTML page that loads nothing. Its only script shows when it is out of date."""

import base64
import hashlib
import html
import re
from collections.abc import Iterable
from importlib import resources

from requorum.base.errors import RequorumError
from requorum.base.messages.phrases import format_count
from requorum.cli.fleet import rows
from requorum.cli.terminal.text import printable
from requorum.features.fleet.reports import ClusterState, FleetReport, FleetRow
from requorum.features.fleet.results import now

STALE_SECONDS = 3600
"""The age at which the page warns that it is old, unless checks are more frequent."""
REFRESH_SECONDS = 300


class _Markup(str):
    """HTML that is already escaped."""

    __slots__ = ()


def _tag(name: str, /, *children: str, **attributes: str) -> _Markup:
    """Return an element, with its text and attributes escaped. Write ``class_`` for the ``class`` attribute."""
    pairs = "".join(f' {key.rstrip("_")}="{html.escape(printable(value))}"' for key, value in attributes.items())
    content = "".join(child if isinstance(child, _Markup) else html.escape(printable(child)) for child in children)
    return _Markup(f"<{name}{pairs}>" + ("" if name == "input" else f"{content}</{name}>\n"))


def render(report: FleetReport) -> str:
    """Return the page. The tile for ``down`` counts every cluster that is down, whatever its state."""
    counts = rows.count_states(state for row in report.clusters for state in _states(row))
    total = len(report.clusters)
    origin = f"{format_count(total, 'cluster')} · fleet {report.command} · {report.engine} engine · as of {report.at}"
    order = sorted(counts, key=lambda state: state != "down")
    filters = [_filter(state, counts[state], rows.severity(state)) for state in order]
    minutes = max(min(STALE_SECONDS, 2 * report.periods.get("check", 0) or STALE_SECONDS) // 60, 2)
    return _document(
        f"Fleet {report.fleet}",
        _style(counts),
        _tag("h1", "Fleet ", _tag("bdi", report.fleet)),
        _tag("p", origin, class_="muted"),
        _tag("p", id="stale", hidden="", **{"data-at": report.at, "data-minutes": str(minutes)}),
        _tag("fieldset", _tag("legend", "Show by state"), _filter("all", total, "all", checked=""), *filters),
        *(_tag("p", *_with_code(note), class_="note") for note in report.notes),
        _table(report),
    )


def render_error(error: RequorumError) -> str:
    """Return a page that says why there is no report. An empty page would look like a fault of the web server."""
    return _document(
        "Fleet: no report",
        _style(()),
        _tag("h1", "No report"),
        _tag("p", f"as of {now()}", class_="muted"),
        _tag("p", id="stale", hidden="", **{"data-at": now(), "data-minutes": str(STALE_SECONDS // 60)}),
        *(_tag("p", *_with_code(text), class_="note") for text in (error.message, error.hint) if text),
    )


def _document(title: str, style: str, *content: _Markup) -> str:
    script = resources.files(__package__).joinpath("page.js").read_text("utf-8")
    sources = f"style-src {_digest(style)}; script-src {_digest(script)}"
    policy = f"default-src 'none'; {sources}; base-uri 'none'; form-action 'none'"
    body = _tag("body", _tag("main", *content), _Markup(f"<script>{script}</script>\n"))
    return (
        '<!doctype html>\n<html lang="en">\n<head>\n<meta charset="utf-8">\n'
        f'<meta http-equiv="Content-Security-Policy" content="{policy}">\n'
        f'<meta http-equiv="refresh" content="{REFRESH_SECONDS}">\n'
        '<meta name="viewport" content="width=device-width, initial-scale=1">\n'
        f"{_tag('title', title)}<style>{style}</style>\n</head>\n{body}</html>\n"
    )


def _digest(text: str) -> str:
    return f"'sha256-{base64.b64encode(hashlib.sha256(text.encode()).digest()).decode()}'"


def _states(row: FleetRow) -> list[ClusterState]:
    return ["down", row.state] if row.down and row.state != "down" else [row.state]


def _with_code(text: str) -> list[str]:
    """Return the parts of a message, with the commands in backticks set as such."""
    parts = re.split("`((?:requorum |etcdctl |systemctl |--)[^`]*)`", text)
    return [_Markup(_tag("kbd", part).rstrip()) if number % 2 else part for number, part in enumerate(parts)]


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
    details = [_tag("li", *_with_code(f"{label}: {text}")) for label, text in rows.details(row, report)]
    return _tag(
        "tr",
        _tag("th", _tag("bdi", row.name), _tag("small", ", ".join(labels), class_="muted"), scope="row"),
        _tag("td", *(_tag("span", state, class_=f"state {rows.severity(state)}") for state in _states(row))),
        *ages,
        _tag(
            "td",
            _tag("p", *_with_code(row.summary)),
            *(
                _tag("p", f"{label.capitalize()}: ", *_with_code(text), class_="late")
                for label, text in rows.facts(row)
                if label != "health"
            ),
            _tag("p", *_with_code(hint), class_="muted") if (hint := rows.hint(row)) else "",
            _tag("code", row.next_command) if row.next_command else "",
            _tag("details", _tag("summary", "Details"), _tag("ul", *details)) if details else "",
        ),
        class_=" ".join(_states(row)),
    )
