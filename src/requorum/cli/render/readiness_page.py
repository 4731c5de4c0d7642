"""Render the readiness report as a printable page for use in an outage. The page contains no private keys."""

import re
from collections.abc import Iterator, Sequence

from markdown_it import MarkdownIt

from requorum import __version__
from requorum.base.messages import display_names
from requorum.base.messages.long_lists import group_subjects
from requorum.base.messages.phrases import format_duration
from requorum.base.shell import shellwords
from requorum.cli.render.check import READINESS_LABELS, describe_restore
from requorum.cli.terminal import console, wrapping
from requorum.reports.ready import Ready, ReadyHost

COLUMNS = 88
"""The maximum line length for commands printed on A4 or Letter paper."""
_SHORT_WORD = 40
_HEAD = """<!doctype html>
<html lang="en">
<meta charset="utf-8">
<title>If etcd is down</title>
<style>
body { font: 11pt/1.4 sans-serif; max-width: 52em; margin: 2em auto; padding: 0 1em }
pre { font-size: 9pt; white-space: pre-wrap; overflow-wrap: anywhere; border-left: 3px solid #999; padding-left: 1em }
table { font-size: 9.5pt; border-collapse: collapse; width: 100%; margin-bottom: 1em }
th, td { text-align: left; padding: .1em 1em .1em 0; border-bottom: 1px solid #ccc; overflow-wrap: anywhere }
td { vertical-align: top }
td:first-child { white-space: nowrap }
td:nth-child(2) { overflow-wrap: normal }
.word { display: inline-block; max-width: 100% }
pre, tr { break-inside: avoid }
h2, h3 { break-after: avoid }
</style>
"""


def markdown(report: Ready, host_args: Sequence[str]) -> str:
    """Return the printable page as Markdown. ``host_args`` are appended to each suggested command."""
    return "\n\n".join(filter(None, _blocks(report, host_args))) + "\n"


def html(text: str) -> str:
    """Convert the Markdown page to a self-contained HTML document."""
    body = re.sub(r"<[^>]*>|[^<\s]+", _prevent_breaks, MarkdownIt("js-default").render(text))
    return f"{_HEAD}{body}</html>\n"


def _prevent_breaks(match: re.Match[str]) -> str:
    """Wrap a word in a span so that a browser does not break it at a hyphen.

    A word that is longer than a line can still break after a slash or a comma.
    """
    word = match[0]
    if word.startswith("<") or not re.search(r"[-/|?!%$\\(){}\[\]+].", word):
        return word
    parts = re.findall(r"[/,]*[^/,]+[/,]*", word) if len(word) > _SHORT_WORD else []
    return _box("".join(map(_box, parts)) or word)


def _box(content: str) -> str:
    return f'<span class="word">{content}</span>'


def _blocks(report: Ready, host_args: Sequence[str]) -> Iterator[str]:
    yield f"# If etcd is down: {_escape(report.cluster)}"
    yield (
        f"Checked on {report.at[:10]} by {_escape(report.by)} with requorum {__version__}: "
        f"**{READINESS_LABELS[report.state]}**."
    )
    items = []
    if report.seconds:
        items.append(f"A recovery takes about {format_duration(report.seconds)} (estimated from the data size).")
    if report.restore:
        items.append(f"If the members' data is lost, it takes {describe_restore(report.restore)}.")
    items += [
        f"Data loss {display_names.label(display_names.LOSS_SCENARIOS, disaster)}: {loss}."
        for disaster, loss in report.losses.items()
    ]
    findings = group_subjects((finding.subject, (finding.level, finding.text)) for finding in report.findings)
    items += [f"{level}: {subjects}: {text}" for subjects, (level, text) in findings]
    yield "\n".join(f"- {_escape(item)}" for item in items)
    yield "## What to run"
    yield "Do not delete anything, copy one data dir over another, or start etcd with `--force-new-cluster`."
    yield _code_block(
        f"{shellwords.requorum('on-call', *host_args)}  # guided recovery; or use the commands below",
        f"{shellwords.requorum('survey', *host_args)}  # reads the disks and changes nothing",
        f"{shellwords.requorum('recover', *host_args)}  # asks before it stops or moves anything",
        f"{shellwords.requorum('runs', *host_args)}  # shows an interrupted run, which can be resumed or rolled back",
        shellwords.requorum("check", *host_args),
    )
    yield "## Hosts"
    yield "\n".join(["| property | hosts | value |", "|---|---|---|", *_host_rows(report.hosts)])
    yield "## Manual recovery without requorum"
    if not report.runbook:
        yield (
            "The manual steps are unavailable because some members could not be fully inspected. Fix the problems "
            "listed above, and print this page again."
        )
        return
    yield (
        "Use this procedure only if quorum is permanently lost. It restores a db without its WAL, so it "
        "**loses the most recent writes**. A recovery with requorum would keep them. Run the commands as root, "
        "and finish each step on every host before starting the next. The commands can be used only once, and "
        "only for the members listed above."
    )
    for number, section in enumerate(report.runbook, 1):
        yield f"### {number}. {section.title}"
        for lines in dict.fromkeys(section.commands.values()):
            # Without a paragraph between them, Markdown would merge the commands of different hosts.
            yield f"On {_escape(', '.join(host for host, commands in section.commands.items() if commands == lines))}:"
            yield _code_block(*lines)


def _host_rows(hosts: Sequence[ReadyHost]) -> Iterator[str]:
    """Yield the Markdown table rows for the hosts' properties. Hosts with the same value share a row."""
    for fact in dict.fromkeys(fact for host in hosts for fact in host.facts):
        by_value: dict[str, list[str]] = {}
        for host in hosts:
            if fact in host.facts:
                by_value.setdefault(host.facts[fact], []).append(host.name)
        for number, (value, names) in enumerate(by_value.items()):
            host_list = "all" if len(names) == len(hosts) > 1 else ", ".join(names)
            name = "" if number else display_names.label(display_names.HOST_FACTS, fact)
            yield f"| {name} | {_escape(host_list)} | {_escape(value)} |"


def _escape(text: str) -> str:
    """Escape untrusted text so that Markdown renders it literally."""
    return re.sub(r"[\\`*_\[\]<>|&~]", r"\\\g<0>", console.printable(text))


def _code_block(*lines: str) -> str:
    """Return shell lines as a fenced code block.

    An indented block would insert spaces into arguments that span lines when they are copied from the Markdown source.
    """
    indent = wrapping.SCRIPT_INDENT
    script = [indent + console.printable(line) for line in lines]
    rows = (
        (row.before + line[row.start : row.end] + row.after).removeprefix(indent)
        for line, layout in zip(script, wrapping.wrap_script(script, COLUMNS), strict=True)
        for row in layout
    )
    return "\n".join(["```", *rows, "```"])
