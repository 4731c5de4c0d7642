"""A manifest, unit, drop-in or env file is broken and then corrected during a run."""

import pytest

from .test_units import by_config_file, by_environment, by_flags
from .world import MANIFESTS, break_all_members, suspend, unsuspend

pytestmark = [pytest.mark.etcd, pytest.mark.timeout(1200), pytest.mark.slow]
DISCARD = ("--discard-writes", 1_000_000)


def substitute(paths, old, new):
    """Replace text as ``sed -i`` does, and return the files that changed."""
    changed = [path for path in paths if path.is_file() and old in path.read_text()]
    assert changed
    for path in changed:
        path.write_text(path.read_text().replace(old, new))
    return changed


def fail_to_start(world, yes, edit):
    """Break the configuration after the re-survey, so that the run and one resume fail. Return the run's ID."""
    child = world.start("recover", *yes)
    child.wait_for_step("build source")
    suspend(child)
    edit()
    unsuspend(child)
    assert "cannot assign requested address" in world.end(child, codes=(7,)).err
    run = world.run_name()
    assert "cannot assign requested address" in world.requorum("resume", run, *yes, codes=(7,)).err
    return run


def client_addresses(host):
    """Return the host's client address, and one that it does not have."""
    return f"{host.address}:2379", f"{host.address.rpartition('.')[0]}.99:2379"


@pytest.mark.parametrize(
    ("configure", "options"),
    [
        (by_flags, {}),
        (by_environment, {}),
        (by_config_file, {}),
        (None, {"no_python": ("node2",)}),
        (None, {"engine": "docker"}),
    ],
    ids=["unit", "drop-in", "config file", "env file without Python", "container"],
)
def test_a_corrected_unit_is_used_and_survives_a_rollback(up, configure, options):
    world = up(**options)
    break_all_members(world, autostart=False)
    host = world.lab.host("node2")
    if configure:
        configure(host)
        world.lab.ssh(host.name, "systemctl daemon-reload")
    patterns = ("etcd.env", "etcd.yaml", "systemd/system/etcd.service", "systemd/system/etcd.service.d/10-*.conf")
    paths = [path for pattern in patterns for path in (host.root / "etc").glob(pattern)]
    before, yes = {path: path.read_text() for path in paths}, world.yes
    right, wrong = client_addresses(host)

    def edit():
        substitute(paths, right, wrong)
        world.lab.ssh(host.name, "systemctl daemon-reload")

    run = fail_to_start(world, yes, edit)
    substitute(paths, wrong, right)  # resume reloads systemd
    world.end(world.resume_elsewhere(run, yes))
    world.audit_writes()

    edits = world.requorum("rollback", run, *world.yes, *DISCARD, "-o", "json").answer["edits"]
    assert {path: path.read_text() for path in paths} == before
    assert edits or configure is by_environment  # the addresses may be in a file that the run did not change
    for kept in edits:
        assert (kept["host"], kept["in_place"]) == (host.name, True)
        assert right in (host.root / kept["copy"][1:]).read_text()


@pytest.mark.kubeadm
def test_a_corrected_manifest_is_used_and_survives_a_rollback(up):
    world = up(kubeadm=True, hosts=1)
    break_all_members(world, autostart=False)
    (host,), yes = world.hosts, world.yes
    manifest = host.root / MANIFESTS / "etcd.yaml"
    before, (right, wrong) = manifest.read_text(), client_addresses(host)

    parked = host.root / f"{MANIFESTS}.requorum"
    run = fail_to_start(world, yes, lambda: substitute(parked.glob("etcd.yaml.*"), right, wrong))
    substitute([manifest], wrong, right)
    world.assert_recovered(world.requorum("resume", run, *yes, "-o", "json").answer)

    (edit,) = world.requorum("rollback", run, *world.yes, *DISCARD, "-o", "json").answer["edits"]
    assert (edit["in_place"], manifest.read_text()) == (True, before)
    assert not edit["copy"].startswith("/etc/kubernetes/manifests/")
