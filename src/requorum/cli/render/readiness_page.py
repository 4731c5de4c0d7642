"""The page to print: what an operator needs when everything is down. It names keys by their paths, and holds none."""

import re
from collections.abc import Iterator, Sequence

from markdown_it import MarkdownIt

from requorum import __version__
from requorum.cli import next_command
from requorum.cli.render.check import READY
from requorum.cli.terminal import console, wrapping
from requorum.reports.ready import Ready, ReadyHost
from requorum.verdict.explain.summary import duration

COLUMNS = 88
"""How much of a command fits on a line of A4 or Letter paper."""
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


def markdown(report: Ready, where: Sequence[str]) -> str:
    """``where`` are the options that name the hosts."""
    return "\n\n".join(filter(None, _blocks(report, where))) + "\n"


def html(text: str) -> str:
    """The same as one file that loads nothing."""
    body = re.sub(r"<[^>]*>|[^<\s]+", _unbroken, MarkdownIt("js-default").render(text))
    return f"{_HEAD}{body}</html>\n"


def _unbroken(match: re.Match[str]) -> str:
    """Box a word, or a browser would break it at a hyphen. If no line can hold it, it breaks after a slash or a comma."""
    word = match[0]
    if word.startswith("<") or not re.search(r"[-/|?!%$\\(){}\[\]+].", word):
        return word
    parts = re.findall(r"[/,]*[^/,]+[/,]*", word) if len(word) > _SHORT_WORD else []
    return _box("".join(map(_box, parts)) or word)


def _box(content: str) -> str:
    return f'<span class="word">{content}</span>'


def _blocks(report: Ready, where: Sequence[str]) -> Iterator[str]:
    yield f"# If etcd is down: {_plain(report.cluster)}"
    yield f"Checked on {report.at[:10]} by {_plain(report.by)} with requorum {__version__}: **{READY[report.state]}**."
    items = [f"A recovery takes about {duration(report.seconds)}."] if report.seconds else []
    items += [f"Loss {disaster}: {loss}." for disaster, loss in report.losses.items()]
    items += [f"{finding.level}: {finding.subject}: {finding.text}" for finding in report.findings]
    yield "\n".join(f"- {_plain(item)}" for item in items)
    yield "## What to type"
    yield "Delete nothing, copy no data dir over another, and do not start etcd with `--force-new-cluster`."
    yield _code(
        f"{next_command.typed('on-call', *where)}  # one question at a time; or, step by step:",
        f"{next_command.typed('survey', *where)}  # only reads",
        f"{next_command.typed('recover', *where)}  # asks before it stops or moves anything",
        f"{next_command.typed('runs', *where)}  # shows an interrupted run, which can be resumed or rolled back",
        next_command.typed("check", *where),
    )
    yield "## Hosts"
    yield "\n".join(["| fact | hosts | value |", "|---|---|---|", *_host_rows(report.hosts)])
    yield "## By hand, without requorum"
    if not report.runbook:
        yield "Not every member is known. Put that right, and print this page again."
        return
    yield (
        "Only if quorum is lost for good. This restores a db without its log, and so **loses the last writes**, which requorum "
        "would keep. Type as root, and finish each step on every host before the next. It can be used once, and only while the "
        "members are those above."
    )
    for number, section in enumerate(report.runbook, 1):
        yield f"### {number}. {section.title}"
        for lines in dict.fromkeys(section.commands.values()):
            # A paragraph, or Markdown would merge the commands of different hosts into one block.
            yield f"On {_plain(', '.join(host for host, own in section.commands.items() if own == lines))}:"
            yield _code(*lines)


def _host_rows(hosts: Sequence[ReadyHost]) -> Iterator[str]:
    """Yield a row for each distinct value of each fact, with the hosts that have it."""
    for fact in dict.fromkeys(fact for host in hosts for fact in host.facts):
        by_value: dict[str, list[str]] = {}
        for host in hosts:
            if fact in host.facts:
                by_value.setdefault(host.facts[fact], []).append(host.name)
        for number, (value, names) in enumerate(by_value.items()):
            who = "all" if len(names) == len(hosts) > 1 else ", ".join(names)
            yield f"| {'' if number else fact} | {_plain(who)} | {_plain(value)} |"


def _plain(text: str) -> str:
    """What hosts have said, such that it is no markup."""
    return re.sub(r"[\\`*_\[\]<>|&~]", r"\\\g<0>", console.printable(text))


def _code(*lines: str) -> str:
    """Return a fenced block. Indenting it would split continued words for someone who copies from the Markdown source."""
    indent = wrapping.SCRIPT_INDENT
    script = [indent + console.printable(line) for line in lines]
    rows = (
        (row.before + line[row.start : row.end] + row.after).removeprefix(indent)
        for line, layout in zip(script, wrapping.script(script, COLUMNS), strict=True)
        for row in layout
    )
    return "\n".join(["```", *rows, "```"])
