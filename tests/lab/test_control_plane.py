"""A control plane is fenced, backed up and verified in every form."""

import re
import shutil
from contextlib import ExitStack

import pytest

from lab.field.layout import Plane
from lab.field.plane import KEYS
from lab.setups import workloads
from requorum.base.serialization.decoding import build
from requorum.deployments.controlplane import manual_commands
from requorum.survey.evidence.model import Service
from tests.cli.process import warning_codes
from tests.features.backups.recovery_site import new_key

from .world import World

pytestmark = [pytest.mark.etcd, pytest.mark.timeout(900)]
KEY_DIR = "/srv/keys"
RENAME = (
    "cd /etc/systemd/system && systemctl disable --now kube-apiserver && mv kube-apiserver.service api.service && "
    "ln -s api.service alias.service && systemctl daemon-reload && systemctl enable --now api"
)


@pytest.fixture
def install(installed, tmp_path):
    """A factory that starts one host with a control plane. As a unit, the API server has another name and an alias."""
    with ExitStack() as stack:

        def make(kind, **traits):
            plane = Plane(kind=kind, key_dir=KEY_DIR, options_dir="/srv/options")
            site = installed(members=1, etcdutl=True, listen="address", plane=plane, **traits).site
            (tmp_path / "world").mkdir()
            world = World(lab=site.lab, folder=tmp_path / "world")
            stack.callback(world.close)
            if kind == "units":
                site.lab.ssh("node1", RENAME)
                site.wait_plane()
            site.write(5)
            return site, world

        yield make


def reboot(site):
    site.lab.cut()
    site.lab.boot()
    site.lab.ssh("node1", "systemctl is-system-running --wait", check=False)


@pytest.mark.parametrize("kind", ["units", "containers", "pods"])
def test_fences_survive_a_reboot_until_they_are_lifted(install, kind):
    site, world = install(kind)
    yes = world.yes
    world.requorum("fence", *yes)
    reboot(site)
    assert not site.plane_pids()
    assert "kube-scheduler" in world.requorum("status", codes=(0, 1, 3)).out
    world.requorum("fence", "--lift")
    site.wait_plane()
    world.requorum("shutdown", "--hold", *yes, codes=(0, 3))
    reboot(site)
    assert not site.plane_pids()
    world.requorum("startup", *yes)
    assert site.api_ready()
    reboot(site)
    site.wait_plane()


@pytest.mark.parametrize("kind", ["units", "containers"])
def test_keys_of_a_stopped_control_plane_are_saved_and_put_back(install, kind):
    site, world = install(kind)
    services = [build(service, Service) for service in world.survey()["survey"]["hosts"][0]["services"]]
    assert len(services) == 3
    site.lab.ssh("node1", "\n".join(["set -e", *manual_commands.fence(services, "by-hand")]))
    reboot(site)
    site.wait_healthy()
    assert not site.plane_pids()
    recipient, identity = new_key(world.folder / "key")
    create = ("backup", "create", "--store", world.folder / "store", *recipient, "--include-secrets", "-o", "json")
    world.requorum(*create)
    site.lab.ssh("node1", "\n".join(["set -e", *manual_commands.release(services, "by-hand")]))
    site.wait_plane()
    site.lab.ssh("node1", f"rm {KEY_DIR}/*")
    world.requorum("restore", "latest", *create[2:4], *identity, *world.yes, codes=(0, 3))
    assert set(site.lab.ssh("node1", f"ls {KEY_DIR}").split()) == set(KEYS)
    assert site.api_ready()
    site.lab.ssh("node1", f"rm {KEY_DIR}/ca.key")
    assert "host-files-missing" in world.requorum(*create, codes=(3,)).out


@pytest.mark.parametrize("kind", ["units", "containers"])
@pytest.mark.parametrize("key", ["service-accounts.crt", "ca.key"], ids=["API server", "controller manager"])
def test_a_crashing_component_is_reported_with_working_commands(install, kind, key):
    site, world = install(kind)
    site.lab.ssh("node1", f"systemctl stop etcd && mv {KEY_DIR}/{key} /root")
    report = world.recover(codes=(3,))
    assert "apiserver-not-ready" in warning_codes(report)
    (warning,) = [text for text in report["warnings"] if key in text]
    logs, restart = re.findall("`([^`]+)`", warning)
    assert key in site.lab.ssh("node1", f"{logs} 2>&1")
    site.lab.ssh("node1", f"mv /root/{key} {KEY_DIR} && {restart}")
    site.wait_plane()


def test_rollback_restores_the_restart_policy(install):
    site, world = install("containers")
    site.lab.ssh("node1", "systemctl stop etcd")
    yes = world.yes
    child = world.start("recover", *yes)
    child.wait_for_step("fence")
    child.kill()
    assert not site.plane_pids()
    world.requorum("rollback", world.run_name(), *yes, codes=(0, 3))
    site.wait_plane(ready=False)
    reboot(site)
    site.wait_plane()


def test_an_api_server_beside_a_selected_container_causes_a_warning(install):
    site, world = install("containers", wrapper="container", restart="always")
    world.install_ssh_wrapper()
    shutil.copy(workloads.prepare(site.lab.options)[-1], world.hosts[0].root / "root/helper.tar")
    site.lab.ssh("node1", "docker load -i /root/helper.tar && docker stop etcd")
    child = world.start("plan", "--hosts=node1", "--container=etcd", "-o", "json", inventory=False)
    assert "control-plane-not-stopped" in world.end(child, codes=(0, 3)).out
