"""The units, environment and node inventory of a schedule. Nothing is installed; tests/lab does that."""

import datetime
import itertools
import re
import subprocess

import pytest

from requorum.deployments import envfile
from requorum.features.backups.commands.schedule import machines, plan
from requorum.features.backups.schedule import environment, node_files, units
from requorum.hosts.connection import LocalConnection
from requorum.inventory.find import open_inventory
from tests.cli import process
from tests.cli.process import CommandResult, Requorum, logged_error
from tests.features.backups.recovery_site import new_key


def write(directory, backups):
    path = directory / "requorum.yaml"
    path.write_text(
        "schema: requorum/Inventory/v1\nclusters: {events: {unit: events}}\n"
        f"hosts: {{a: {{address: 127.0.0.1}}, b: {{address: '::1'}}}}\nbackups: {backups}\n"
    )
    return path


@pytest.mark.root
@pytest.mark.parametrize("every", [60, 90, 420, 3600, 5 * 3600, 86400, 7 * 86400])
def test_systemd_fires_evenly_and_at_least_twice_in_each_period(every):
    argv = ["systemd-analyze", "calendar", "--iterations=70", units.calendar(every, 0.999)]
    output = subprocess.check_output(argv, text=True, env={"TZ": "UTC"})
    times = map(datetime.datetime.fromisoformat, re.findall(r"\d{4}-\S+ \S+", output))
    (gap,) = {(later - earlier).total_seconds() for earlier, later in itertools.pairwise(times)}
    assert gap <= every / 2


def test_saved_login_is_kept_until_another_replaces_it():
    saved = {"ETCDCTL_PASSWORD": " a\"'$b\\ #%", "AWS_ACCESS_KEY_ID": "old", "AWS_SESSION_TOKEN": "old"}
    text = environment.updated_text("", saved) + "MINE=1\n"
    assert environment.updated_text(text, {}) == text
    updated = envfile.parse(environment.updated_text(text, {"AWS_ACCESS_KEY_ID": "new"}))
    assert updated == {"ETCDCTL_PASSWORD": saved["ETCDCTL_PASSWORD"], "AWS_ACCESS_KEY_ID": "new", "MINE": "1"}


def test_nothing_that_ends_with_the_login_is_inherited():
    environ = {"AWS_ACCESS_KEY_ID": "a", "AWS_SESSION_TOKEN": "b", "SSH_AUTH_SOCK": "/c", "PATH": ".:/bin"}
    assert environment.inherited(environ, s3=True, same_user=True) == {"PATH": "/bin"}


def test_node_uses_the_same_name_and_stores(tmp_path, monkeypatch):
    monkeypatch.setenv("AWS_ENDPOINT_URL", "http://127.0.0.1:9")
    inventory = open_inventory(write(tmp_path, "{every: 1h, stores: [s3://b, 'a:/x', 'b:/x']}"))
    copy = tmp_path / "elsewhere/requorum.yaml"
    copy.parent.mkdir()
    copy.write_text(node_files.build(inventory, inventory.hosts[0], units.Paths("x"))[copy.name])
    events = open_inventory(copy, cluster="events")
    assert events.backup_name == f"{tmp_path.name}-events"
    assert [(host.address.local, host.etcd.unit) for host in events.hosts] == [(True, "events.service")]
    assert [store.endpoint or store.url for store in events.backups.stores] == [
        *("http://127.0.0.1:9", "a:/x", "root@[::1]:/x")
    ]


@pytest.mark.slow
@pytest.mark.parametrize("output", ["table", "json"])
def test_dry_run_prints_the_units_but_no_secret(tmp_path, output):
    secrets = {"AWS_SECRET_ACCESS_KEY": "HUSH", "ETCDCTL_PASSWORD": "HUSH"}
    path = write(tmp_path, "{every: 1h, stores: [{url: s3://b, endpoint: 'http://127.0.0.1:9'}]}")
    ended = Requorum(tmp_path, secrets)("backup", "schedule", "-i", path, "--dry-run", "-o", output, code=0)
    assert all(word in ended.out for word in (*secrets, "Persistent=true", f"--cluster all -i {path}"))
    assert (ended.out + ended.err).count("HUSH") == 0


@pytest.mark.parametrize(
    ("backups", "flags"),
    [
        *(("{}", ""), ("{every: 1h, keep: {last: 0}}", ""), ("{every: 1h}", "--on a")),
        *(
            ("{every: 1h, stores: [/b]}", flags)
            for flags in ("--on c", "--cluster events", "--show --remove", "--run-as no-one", "--env-file /missing")
        ),
    ],
)
def test_schedule_that_cannot_work_is_rejected(tmp_path, backups, flags):
    requorum = Requorum(tmp_path, in_process=True)
    requorum("backup", "schedule", "--dry-run", "-i", write(tmp_path, backups), *flags.split(), code=2)


@pytest.mark.root
@pytest.mark.slow
def test_schedule_of_another_inventory_is_not_replaced(tmp_path):
    """The other schedule's unit is in systemd's directory only within a private mount namespace."""
    path = write(tmp_path, "{name: prod, every: 1h, stores: [store]}")
    unit, text = tmp_path / units.Paths("prod").service.name, f"[Unit]\n{units.INVENTORY_KEY}=/srv/other.yaml\n"
    unit.write_text(text)
    mounted = ["unshare", "--mount", "sh", "-c", f'mount --bind "$0" {units.UNIT_DIRECTORY} && exec "$@"', tmp_path]
    argv = [*mounted, *process.argv("--log-json", "backup", "schedule", "--dry-run", "-i", path)]
    ended = subprocess.run(argv, env=Requorum(tmp_path).env, capture_output=True, text=True, check=False)
    refused = logged_error(CommandResult(ended.returncode, ended.stdout, ended.stderr), "schedule-conflict")
    assert "/srv/other.yaml" in refused.err
    assert (refused.code, unit.read_text()) == (4, text)


@pytest.mark.parametrize("named", [True, False])
def test_a_changed_recipients_file_makes_a_nodes_copy_outdated(tmp_path, named):
    def with_new_key():
        (tmp_path / "recipients.txt").write_text(new_key(tmp_path / "key")[0][1])
        return open_inventory(write(tmp_path, "{every: 1h, recipients: [recipients.txt], archive: {every: 1m}}"))

    old, new = with_new_key(), with_new_key()
    node, paths = old.hosts[1], units.Paths(old.backup_name)
    job = units.Job(
        paths=paths, argv=("x",), inventory=str(paths.inventory), every=3600, phase=0, digest=plan.digest(old, node)
    )
    service, machine = units.service_text(job, 252), machines.Machine(LocalConnection(), node if named else None)
    assert [*plan.changed_settings(service, old, machine)] == []
    assert [reason.code for reason in plan.changed_settings(service, new, machine)] == ["settings-changed"]
