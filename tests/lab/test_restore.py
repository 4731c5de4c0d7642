"""A serving cluster on real hosts goes back to a snapshot under load, and a rollback returns every write."""

import pytest

pytestmark = [pytest.mark.etcd, pytest.mark.timeout(1200), pytest.mark.slow]


def test_restore_under_load_is_rolled_back_from_another_machine(up):
    world = up(no_python=("node3",))
    world.write_until_cut()
    world.no_autostart()
    world.lab.boot()
    backup = world.recover(codes=(0, 3))["snapshot"]

    yes = world.yes
    with world.writing(count=1, seconds=600, patience=1):
        location = f"{backup['host']}:{backup['path']}"
        report = world.requorum("restore", location, *yes, "-o", "json").answer
    world.wait_running(*world.disks)
    assert world.left_over() == []
    assert report["restore"]["discarded"]["exact"]
    assert {place["host"] for place in report["restore"]["set_aside"]} == set(world.disks)
    assert world.survey()["verdict"]["kind"] == "healthy"

    world.another_machine()
    world.requorum("rollback", report["run"], *world.yes)
    world.lab.wait_healthy()
    world.wait_running(*world.disks)
    world.audit_writes()


@pytest.mark.parametrize("no_python", [(), ("node1", "node2", "node3")], ids=["python", "shell"])
def test_restore_to_a_revision_is_resumed_and_rolled_back_elsewhere(up, no_python):
    world = up(no_python=no_python)
    etcdctl = world.lab.etcdctl

    def state():
        return etcdctl("get", "--prefix", "/registry/")["kvs"]

    lease = f"{etcdctl('lease', 'grant', '3000')['ID']:x}"
    etcdctl("put", "/registry/events/shop/web.1", "event", "--lease", lease)
    etcdctl("put", "/service/leader", "north", "--lease", lease)
    revision = etcdctl("put", "/registry/example.com/widgets/shop/blue", '{"kind":"Widget"}')["header"]["revision"]
    before = state()
    etcdctl("lease", "revoke", lease)
    etcdctl("del", "/registry/example.com/widgets/shop/blue")
    last = etcdctl("put", "/registry/secrets/shop/tls", "secret")["header"]["revision"]
    after, yes = state(), world.yes
    world.fails("revision-out-of-reach", "restore", "--at", last + 1, *yes)

    child = world.start("restore", "--at", revision, "--drop-leased-keys", *yes)
    child.wait_for_step("build source")
    child.kill()
    report = world.end(world.resume_elsewhere(world.run_name(), yes)).answer
    lost = {"1 Event", "Secret shop/tls", "Widget shop/blue (deletion)", "key /service/leader (deletion)"}
    assert {*report["lost_writes"]["text"].split(", ")} == lost
    assert "kvs" not in etcdctl("get", "/service/leader")
    assert (state(), world.left_over()) == (before, [])

    world.another_machine()
    world.requorum("rollback", report["run"], *yes)
    world.lab.wait_healthy()
    assert state() == after
