"""Every command that judges a serving cluster reports each hazard. Add a new hazard or command to these tables."""

import json
import shutil
import urllib.request

import pytest

from tests.features.backups.creating import finish, running

FLEET = "--fleet=fleet.yaml"
COMMANDS = {
    ("survey",): 0,
    ("check",): 1,
    ("plan",): 4,
    ("recover", "--yes"): 4,
    ("fleet", "survey", FLEET): 1,
    ("fleet", "check", FLEET): 1,
    ("fleet", "status", FLEET): 1,
}


def post(live, path, **body):
    urllib.request.urlopen(f"{live.members[0].client_url}/v3/{path}", json.dumps(body).encode(), timeout=60).close()


def come_back_empty(live):
    live.create("--no-verify")
    live.stop(0)
    shutil.rmtree(live.members[0].data_dir)
    live.restart(0)


def lose_wal(live):
    for _ in range(120):
        post(live, "kv/put", key="YQ==")
    live.stop(0)
    shutil.rmtree(live.members[0].data_dir / "member/wal")
    live.restart(0)


def raise_alarm(live):
    post(live, "maintenance/alarm", action="ACTIVATE", alarm="NOSPACE")
    live.stop(0)
    live.restart(0)


SLOW = pytest.mark.slow
# The cause, the words that name it, and the exit codes of `fleet recover`, a backup and `rebuild`. A backup exits with 0
# if the data is still worth one, and a rebuild if its snapshot is free of the hazard. A rebuild is refused if the
# empty cluster has saved its db.
HAZARDS = [
    pytest.param(come_back_empty, "backup", 4, 4, (3, 4), id="came back empty", marks=SLOW),
    pytest.param(lose_wal, "usable WAL", 4, 0, (3,), id="WAL re-created", marks=SLOW),
    pytest.param(lambda live: live.spoil(0), "will crash", 4, 4, (0,), id="bad page"),
    pytest.param(lambda live: live.db(0).unlink(), "deleted", 1, 4, (0,), id="db deleted"),
    pytest.param(raise_alarm, "NOSPACE", 1, 3, (3,), id="alarm"),
]


@pytest.mark.slow
@pytest.mark.parametrize(("cause", "words", "recovery", "backup", "rebuild"), HAZARDS)
def test_each_command_reports_the_hazard(tmp_path, etcd_dir, cause, words, recovery, backup, rebuild):
    commands = COMMANDS | {("fleet", "recover", FLEET, "--dry-run"): recovery}
    if backup:
        commands |= {("backup", "create"): backup, ("fleet", "backup", FLEET): backup}
    with running(tmp_path, etcd_dir, 1) as live:
        live.configure(stores=[str(tmp_path / "store")])
        (tmp_path / "fleet.yaml").write_text("clusters:\n- {name: prod, inventory: requorum.yaml}\n")
        cause(live)
        seen = {}
        for command in commands:
            child = live.start(command=command)
            text = "".join(finish(child, *range(9))).replace(str(tmp_path), "")
            seen[command] = (child.returncode, words in text)
        assert seen == {command: (code, True) for command, code in commands.items()}
        report = json.loads(finish(live.start(command=["survey"]), 0)[0])
        assert report["verdict"]["kind"] != "healthy"
        assert not report["next"][0]["can_lose_data"]
        assert live.processes[0].poll() is None

        live.stop(0)
        stores = [f"--store={path}" for path in tmp_path.glob("store") if any(path.iterdir())]
        options = ("-o", "rebuilt.db", "--etcd-dir", etcd_dir, *stores, "--format", "json")
        out, err = finish(live.start(*options, command=["rebuild", str(live.members[0].data_dir)]), *rebuild)
        assert words in err if not out else bool(json.loads(out)["warnings"]) == (0 not in rebuild)


def test_check_finds_the_hooks_that_cannot_start(tmp_path, etcd_dir):
    (tmp_path / "own.sh").touch(0o755)
    commands = {"spaced": ["echo done"], "missing": ["no-such-program"], "own": ["./own.sh"], "fine": ["echo", "a b"]}
    with running(tmp_path, etcd_dir, 1) as live:
        with (tmp_path / "requorum.yaml").open("a") as inventory:
            print(
                "after_recovery:", json.dumps([{"name": n, "command": c} for n, c in commands.items()]), file=inventory
            )
        findings = json.loads(finish(live.start(command=["check"]), 3)[0])["findings"]
    spaced, missing = (finding["text"] for finding in findings if finding["code"] == "hook-misconfigured")
    assert "commas" in spaced
    assert "no-such-program was not found" in missing
