"""Fixed cases of the field campaign, and the checks by which it judges them."""

import os
from dataclasses import replace

import pytest

from lab.field.installers import LAYOUTS
from lab.field.member import QUOTA, UNITS
from lab.programs import LabError
from requorum.base.runtime.polling import attempts
from tests.field.cases import installer_case, random_case
from tests.field.trial import run_case


def passes(case, home):
    report = run_case(case, f"field-{os.getpid()}", home)
    assert not report.failed, "\n".join(report.found)
    assert report.acknowledged == 320


@pytest.mark.parametrize("name", LAYOUTS)
def test_installer(name, tmp_path):
    passes(installer_case(name), tmp_path)


@pytest.mark.parametrize("seed", [1, 16])
def test_random_layout(seed, tmp_path):
    passes(random_case(seed), tmp_path)


def test_checks_notice_a_lost_write_an_ignored_edit_and_a_missing_key(installed):
    site = installed("hard-way").site
    (member,) = site.members

    kept, deleted, altered = site.write(3)
    site.etcdctl(member, "del", deleted.key)
    site.etcdctl(member, "put", altered.key, "other")
    moved = replace(kept, revision=kept.revision + 1)
    assert site.audit([kept, deleted, altered, moved]).lost == (deleted, altered, moved)

    unit = member.path(f"{UNITS}/etcd.service").read_text()
    member.write(f"{UNITS}/etcd.service.d/copy.conf", unit.replace("ExecStart=", "ExecStart=\nExecStart="))
    with pytest.raises(LabError, match=f"etcd uses {QUOTA}"):
        site.change_quota(member, 2 * QUOTA)

    assert site.api_ready()
    site.lab.ssh("node1", "rm /var/lib/kubernetes/service-accounts.crt; systemctl restart kube-apiserver")
    status = "systemctl show --value -p ExecMainStatus kube-apiserver"
    assert any(site.lab.ssh("node1", status) == "1\n" for _ in attempts(30, 0.2))
    assert not site.api_ready()
