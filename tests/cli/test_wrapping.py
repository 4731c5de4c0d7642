"""Lines wrap at spaces, and a command copied from a terminal or the readiness page still works."""

import html
import io
import re
import subprocess

import pytest

from requorum.cli.render import readiness_page as render_readiness_page
from requorum.cli.terminal import wrapping
from requorum.cli.terminal.console import Screen
from requorum.reports.ready import Ready, ReadyHost
from requorum.runs.manual_recovery import Section
from tests.cli.process import Requorum, argv
from tests.cli.terminal import Terminal

RESUME = "requorum resume 20261226-093717-6052 --without node3 -i '/srv/my clusters/inventory.ini'"
ROLLBACK = "requorum rollback 20261226-093717-6052"
MOVE = "mv /var/lib/requorum/journal.jsonl /var/lib/requorum/journal.damaged"
ALARM = "etcdctl --endpoints=https://10.0.0.1:2379 --cacert=/etc/ssl/ca.pem alarm disarm"
HINT = f"once node3 is back, `{RESUME}` continues the run; `{ROLLBACK}` undoes it, or `{MOVE}`, and then (`{ALARM}`)."
CLUSTER = ",".join(f"etcd{number}=https://10.78.0.1{number}:2380" for number in range(5))
SCRIPT = (
    f"show snapshot restore /var/lib/chosen.db --skip-hash-check --initial-cluster={CLUSTER} --name=etcd1",
    "show '[Unit]\\nConditionPathExists=/nowhere, as it is fenced by a run with a long name, and stays so' \"a, b\" && show x",
    'show "a text in double quotes that is \\"much\\" wider than the terminal, and wider than the paper, too, by far"',
    "show one two  # a comment that isn't short, and that would be run as a command if it were merely wrapped",
    "# only a comment, which is also longer than a line of the terminal and longer than a line of the paper",
)


def render_to_text(columns, act, *, terminal=True):
    output = io.StringIO()
    act(Screen(file=output, force_terminal=terminal, color_system=None, width=columns, markup=False, _environ={}))
    return output.getvalue()


def arguments(script):
    """Return what a real shell passes to each program of a script."""
    stubs = "".join(
        f'{name}() {{ printf "[%s]" {name} "$@"; echo; }}\n' for name in ("show", "requorum", "mv", "etcdctl")
    )
    result = subprocess.run(["sh", "-ec", stubs + script], capture_output=True, text=True, check=True, timeout=60)
    return result.stdout


@pytest.mark.parametrize("columns", [40, 60, 80])
@pytest.mark.parametrize(
    "act", [lambda screen: screen.print(f"hint: {HINT}"), lambda screen: screen.item("  note: ", HINT)]
)
def test_each_command_is_wrapped_onto_its_own_lines(columns, act):
    text = render_to_text(columns, act)
    assert max(map(len, text.splitlines())) <= columns
    copied = re.findall(r"(?m)^ *(?:requorum|mv|etcdctl) (?:.*\\\n)*.*\n", text)
    assert arguments("".join(copied)) == arguments(f"{RESUME}\n{ROLLBACK}\n{MOVE}\n{ALARM}")
    assert " ".join(re.findall(r"[\w/=-]+", HINT)) in " ".join(re.findall(r"[\w/=-]+", text))
    assert render_to_text(columns, act, terminal=False).endswith(f" {HINT}\n")


@pytest.mark.parametrize("columns", [50, 80])
def test_wrapped_runbook_passes_the_same_arguments(columns):
    lines = [f"    {line}" for line in SCRIPT]
    text = render_to_text(columns, lambda screen: screen.print(*lines, sep="\n", soft_wrap=True))
    assert max(map(len, text.splitlines())) <= columns
    assert arguments(text) == arguments("\n".join(SCRIPT))


@pytest.mark.parametrize("padding", range(0, 40, 5))
def test_a_short_text_in_backticks_is_not_split(padding):
    quoted = "`--source 'snapshot FILE'`"
    assert quoted in render_to_text(60, lambda screen: screen.print(f"{'a' * padding} `x` b `y`, or add {quoted} now"))


def test_multiline_quoted_text_is_not_wrapped():
    lines = ["    show 'first", f"{HINT.replace(chr(39), '')}", f"    {MOVE} and {ALARM}'"]
    assert render_to_text(40, lambda screen: screen.print(*lines, sep="\n", soft_wrap=True)).splitlines() == lines


@pytest.mark.parametrize(
    ("message", "commands"),
    [
        ("`kill -CONT 12` on node1 lets it go on", ["kill -CONT 12"]),
        ("use `ETCDCTL_API=2 etcdctl ls -r` on a copy, or `etcdutl`", ["ETCDCTL_API=2 etcdctl ls -r"]),
        ("run `kubectl get x > a.yaml && kubectl delete x b`", ["kubectl get x > a.yaml && kubectl delete x b"]),
        ("etcdctl and etcdutl are missing; sudo wants a password; ssh cannot be run; etcd 3.5 is old", []),
    ],
)
def test_commands_of_other_programs_are_recognized(message, commands):
    assert [message[command.start : command.end] for command in wrapping.find_commands(message)] == commands


def test_errors_and_help_wrap_on_a_narrow_terminal(tmp_path):
    requorum = Requorum(tmp_path)
    words = ("resume", "20261226-093717-6052")
    piped = requorum(*words, code=2).err
    with Terminal(argv(*words), requorum.env, columns=50) as terminal:
        _, lines = terminal.end()
    assert len(lines) > len(piped.split("\n"))
    assert all(len(line) <= 50 or " " not in line.strip() for line in lines)
    assert " ".join(lines).split() == re.sub(r"`(requorum [^`]*)`", r"\1", piped).split()  # commands lose backticks
    with Terminal(argv("check", "--help"), requorum.env, columns=54) as terminal:
        assert not [line for line in terminal.end()[1] if line.endswith("-") or "\u2011" in line]


def test_readiness_page_keeps_commands_intact():
    hosts = tuple(
        ReadyHost(name=name, passed=(), facts={"member": f"etcd-{name}", "data dir": "/var/lib/etcd"}) for name in "xyz"
    )
    section = Section(title="Restore", commands={"x": SCRIPT})
    report = Ready(
        cluster="prod",
        at="2026",
        by="me",
        state="ok",
        hosts=hosts,
        findings=(),
        accepted=(),
        seconds=0,
        losses={},
        runbook=(section,),
    )
    text = render_readiness_page.html(render_readiness_page.markdown(report, ["-i", "/srv/inventory.ini"]))
    assert (text.count("<table>"), text.count("/var/lib/etcd"), text.count(">etcd-")) == (1, 1, 3)
    block = re.findall(r"(?s)<pre><code>(.*?)</code>", text)[-1]
    assert "-" not in re.sub(r'<span class="word">[^<]*</span>', "", block), "a browser would break the line there"
    script = html.unescape(re.sub(r"<[^>]*>", "", block))
    assert max(map(len, script.splitlines())) <= render_readiness_page.COLUMNS
    assert arguments(script) == arguments("\n".join(SCRIPT))
