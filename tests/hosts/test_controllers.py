"""Which controllers of a StatefulSet count as paused. A script answers in place of kubectl."""

import json
import os
import sys

import pytest

from requorum.hosts.workloads import controllers
from requorum.hosts.workloads.kubectl import Kubectl

SYNCING, MANUAL = {"syncPolicy": {"automated": {}}}, {"syncPolicy": {}}


@pytest.fixture
def unpaused(tmp_path, monkeypatch):
    """``unpaused(metadata, objects)`` returns the remedies. ``objects`` has the answer for the end of an argument."""

    def find(metadata, objects):
        answer = "print(*(json.dumps(it) for end, it in objects.items() if any(w.endswith(end) for w in sys.argv)))"
        (program := tmp_path / "kubectl").write_text(
            f"#!{sys.executable}\nimport json, sys\nobjects = json.loads({json.dumps(objects)!r})\n{answer}\n"
        )
        program.chmod(0o755)
        monkeypatch.setenv("PATH", f"{tmp_path}{os.pathsep}{os.environ['PATH']}")
        found = controllers.find_unpaused(Kubectl("ns"), {"metadata": {"name": "etcd", **metadata}})
        return [obstacle.remedy for obstacle in found]

    return find


def application(spec, parent):
    return {"metadata": {"namespace": "argo", "labels": {"argocd.argoproj.io/instance": parent}}, "spec": spec}


@pytest.mark.parametrize(
    ("child", "parent", "names"),
    [(MANUAL, MANUAL, []), (MANUAL, SYNCING, ["root"]), (SYNCING, SYNCING, ["root", "app"])],
)
def test_an_applications_parent_is_paused_first(unpaused, child, parent, names):
    objects = {"=app": application(child, "root"), "=root": application(parent, "root")}
    remedies = unpaused({"labels": {"argocd.argoproj.io/instance": "app"}}, objects)
    assert [remedy.split("argoproj.io/")[1].split()[0] for remedy in remedies] == names


@pytest.mark.parametrize(("manager", "count"), [("argocd-controller", 1), ("helm", 0)])
def test_a_remote_argo_cd_is_known_by_its_field_manager(unpaused, manager, count):
    metadata = {"labels": {"app.kubernetes.io/instance": "app"}, "managedFields": [{"manager": manager}]}
    assert len(unpaused(metadata, {})) == count


@pytest.mark.parametrize(("manager", "count"), [("kubectl-patch", 1), ("flux-client-side-apply", 0)])
def test_a_suspension_must_outlast_the_parent_kustomization(unpaused, manager, count):
    owner = {"manager": manager, "fieldsV1": {"f:spec": {"f:suspend": {}}}}
    metadata = {"labels": {"kustomize.toolkit.fluxcd.io/name": "apps"}, "managedFields": [owner]}
    objects = {"/release": {"metadata": metadata, "spec": {"suspend": True}}}
    assert len(unpaused({"labels": {"helm.toolkit.fluxcd.io/name": "release"}}, objects)) == count


@pytest.mark.parametrize(
    ("until", "count"), [("true", 0), ("false", 1), ("2001-01-01T00:00:00Z", 1), ("2999-01-01T00:00:00Z", 0), (None, 1)]
)
def test_hypershift_is_paused_only_while_its_field_says_so(unpaused, until, count):
    owner = {"apiVersion": "hypershift.openshift.io/v1beta1", "kind": "HostedControlPlane", "name": "guest"}
    assert len(unpaused({"ownerReferences": [owner]}, {"/guest": {"spec": {"pausedUntil": until}}})) == count
