"""An error carries each command that can stop etcd or discard data as a value."""

import ast
import json
import re
from pathlib import Path

import pytest

import requorum
from requorum.cli import log
from requorum.cli.terminal import current_call, failures
from requorum.errors import Refused
from requorum.messages.hint import Hint, join_hints
from requorum.messages.suggestion import suggest
from requorum.run.state import lock

SOURCE = Path(requorum.__file__).parent
DANGEROUS = re.compile(
    r"(`requorum |requorum\(')(fleet\W+)?"
    r"(recover|restore|resume|rollback|fence|cleanup|member|shutdown|startup|maintain|harden|on-call|approve"
    r"|backup\W+(prune|delete))\b"
    r"|`(systemctl (stop|restart)|kubectl (delete|scale)|(docker|podman|crictl|\{engine\}) (stop|rm)|rm|kill)\b"
)
EXEMPT = {
    ("deployments/controlplane/pods.py", "`crictl stop"),  # names a tool, without arguments
    ("hosts/system/flock.py", "`kill"),  # ends requorum's own process
    ("fleet/tasks/recover.py", "`requorum cleanup"),  # follows a success
    ("run/support/context.py", "`kill"),  # sends SIGCONT
    # These are the texts of findings, warnings and reports.
    ("cli/render/power.py", "`requorum shutdown"),
    ("cli/render/power.py", "`requorum startup"),
    ("run/steps/common/verify.py", "`requorum fence"),
    ("run/steps/common/verify.py", "`requorum recover"),
    ("proof/health.py", "`requorum member"),
    ("verdict/cluster/shutdown_record.py", "`requorum startup"),
    ("proof/health.py", "requorum('member"),
}


def prose_commands(source):
    """Yield the dangerous commands in the text of each argument, variable or function that is named as a hint."""
    for node in ast.walk(ast.parse(source)):
        match node:
            case (
                ast.keyword(arg=str(name))
                | ast.Assign(targets=[ast.Name(id=name) | ast.Attribute(attr=name)])
                | ast.AugAssign(target=ast.Name(id=name) | ast.Attribute(attr=name))
                | ast.Call(func=ast.Name(id=name))
                | ast.FunctionDef(name=name)
            ) if "hint" in name.lower():
                code = re.sub(r"``.*?``", "", ast.unparse(node))  # docstrings quote commands this way
                yield from (found[0] for found in DANGEROUS.finditer(code))


@pytest.mark.parametrize(
    "source",
    [
        "Refused('no', hint=f'run `requorum rollback {run}`')",
        "err.hint += 'or `systemctl stop etcd`'",
        "def _hint(): return shellwords.requorum('backup', 'delete', name)",
    ],
)
def test_command_in_prose_is_detected(source):
    assert list(prose_commands(source))


def test_no_hint_has_a_dangerous_command_in_prose():
    found = set()
    for path in SOURCE.rglob("*.py"):
        source = path.read_text()
        if "hint" in source.lower() and DANGEROUS.search(source.replace('"', "'")):
            found |= {(str(path.relative_to(SOURCE)), command) for command in prose_commands(source)}
    assert found == EXEMPT


def test_wrapped_error_keeps_its_commands_after_the_leading_one():
    resume, status = suggest("resume", "r1"), suggest("status")
    inner = Refused("no", hint="wait, then " + Hint("run ", resume))
    outer = Refused("no", hint=join_hints([inner.advice, "", "or give up"]))
    outer.next = (status,)
    assert (type(outer.hint), outer.hint) == (str, "wait, then run `requorum resume r1`; or give up")
    assert outer.next == (status, resume)
    outer.hint = "give up"
    assert outer.next == (status,)


def test_hint_commands_are_in_the_event_but_get_no_next_line(monkeypatch, capsys):
    error = Refused("no", hint=Hint("run `requorum check`, then ", lock.removal("m1", Path("/lock.json"))))
    monkeypatch.setattr(current_call, "_current_args", [])
    monkeypatch.setattr(log, "_ENABLED", set())  # as in a new process
    failures.print_failure(error)
    assert capsys.readouterr().err == "error: no\nhint: run `requorum check`, then `rm /lock.json`\n"

    log.use_json()
    failures.print_failure(error)
    check, remove = json.loads(capsys.readouterr().err)["next"]
    assert (check["argv"], remove["argv"]) == (["requorum", "check"], ["sh", "-c", "rm /lock.json"])
    assert (remove["host"], remove["needs"], remove["can_lose_data"]) == ("m1", "repair", True)
