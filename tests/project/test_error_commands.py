"""An error carries each command that can stop etcd or discard data as a value."""

import ast
import json
import re
from pathlib import Path

import msgspec
import pytest

import requorum
from requorum.base.errors import Refused
from requorum.base.messages.hint import Hint, join_hints
from requorum.base.messages.suggestion import on_host, suggest
from requorum.cli import log
from requorum.cli.terminal import current_call, failures
from requorum.deployments.config import Hazard
from requorum.deployments.workload.advice import for_target
from requorum.hosts.workload_target import Target
from requorum.plans import gates
from requorum.plans.choices import NO_EXCLUSIONS
from requorum.runs.state import lock
from requorum.verdict.decide import decide
from requorum.verdict.model import Finding, Verdict
from tests.helpers.clusters import stopped
from tests.verdict.test_mount_findings import unmounted
from tests.verdict.test_start_checks import PORT_TAKEN, third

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
    ("features/fleet/tasks/recover.py", "`requorum cleanup"),  # follows a success
    ("runs/support/context.py", "`kill"),  # sends SIGCONT
    # These are the texts of findings, warnings and reports.
    ("cli/render/power.py", "`requorum shutdown"),
    ("cli/render/power.py", "`requorum startup"),
    ("runs/steps/common/verify.py", "`requorum fence"),
    ("runs/steps/common/verify.py", "`requorum recover"),
    ("operations/health/health.py", "`requorum member"),
    ("verdict/cluster/shutdown_record.py", "`requorum startup"),
    ("operations/health/health.py", "requorum('member"),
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


def refusal_of(survey):
    verdict = decide(survey)
    assert msgspec.json.decode(msgspec.json.encode(verdict), type=Verdict) == verdict
    with pytest.raises(Refused) as raised:
        gates.check_all(survey, verdict, NO_EXCLUSIONS)
    return raised.value


@pytest.mark.parametrize(
    ("member", "command"),
    [
        (stopped(3, start=PORT_TAKEN), "kill 7"),
        (unmounted(stopped(3)), "systemctl stop etcd.service && mount '/my disk'"),
    ],
)
def test_fix_of_a_finding_reaches_the_error_as_a_value(member, command):
    error = refusal_of(third(member))
    assert [(it.host, it.command, it.needs) for it in error.next] == [(member.host, command, "repair")]
    assert f"on {member.host}, run `{command}`" in error.hint


def test_remedy_of_a_setting_reaches_the_error_with_its_host():
    remedy = Hint("run ", on_host("", "systemctl restart etcd", purpose="restart etcd", can_lose_data=True))
    hazard = Hazard(
        kind="unconfirmed", setting="s", where="w", effect="e", remedy=remedy, level="warning", refuses=True
    )
    member = stopped(3, config={"hazards": (hazard,)})
    assert [(it.host, it.command) for it in refusal_of(third(member)).next] == [(member.host, "systemctl restart etcd")]


def test_commands_of_a_finding_leave_its_json_unchanged():
    fixes = Hint("run ", suggest("fence")), "run `requorum fence`"
    typed, plain = (Finding(level="danger", subject="m1", text="", fix=fix) for fix in fixes)
    assert msgspec.json.encode(typed) == msgspec.json.encode(plain)
    assert (typed.advice.commands, plain.advice.commands) == ((suggest("fence"),), ())


def test_deleting_a_pod_waits_for_the_corrected_setting():
    (delete,) = for_target(Target(statefulset="db/etcd", name="etcd-0")).correct_settings.commands
    assert (delete.command.endswith("delete pod etcd-0"), delete.needs) == (True, "repair")
