"""etcd in a StatefulSet, from the lab's chart, in a namespace that enforces the restricted Pod Security level."""

import itertools
import json
import re
import shlex
import shutil
import subprocess
import time
from contextlib import ExitStack, contextmanager

import pytest
import yaml

from lab.lab import ROOT
from lab.machines import network
from lab.programs import run
from lab.servers import minio
from lab.setups import management
from lab.setups.releases import Release
from lab.setups.workloads import SCRIPTED_IMAGE
from requorum import __version__
from requorum.features.rehearsal.wreck import fingerprint
from tests.features.backups.signing import new_signer

from .test_backup_schedule import archive_settings, s3_store, verified, wait_for_shipment
from .test_packages import build
from .workloads import Site, tear_db, workload_lab

pytestmark = [pytest.mark.etcd, pytest.mark.kubeadm, pytest.mark.slow, pytest.mark.timeout(3600)]
NUMBERS = itertools.count()
MEMBERS = ["etcd-0", "etcd-1", "etcd-2"]


@pytest.fixture(scope="module")
def labs(etcd_dir):
    """``labs(hosts)`` returns a lab that the module's tests share."""
    with ExitStack() as stack:
        started = {}

        def get(hosts):
            if hosts not in started:
                stack.close()
                started.clear()
                started[hosts] = stack.enter_context(
                    workload_lab("sets", etcd_dir, hosts=hosts, kubeadm=True, management=True)
                )
            return started[hosts]

        yield get


@pytest.fixture
def install(labs, tmp_path):
    """``install(**values)`` returns a serving cluster with some writes."""
    sites = []

    def create(hosts=3, **values):
        release = Release.install(labs(hosts), f"ns{next(NUMBERS)}", **values)
        selection = ("--statefulset", f"{release.namespace}/etcd")
        site = Site(lab=release.lab, folder=tmp_path, selection=selection, client=release.client_argv, release=release)
        site.size = release.values["replicas"]
        sites.append(site)
        site.write()
        return site

    yield create
    for site in sites:
        site.close()
        site.release.kubectl("delete", "statefulsets,pods", "--all", "--force", "--wait=false")


def spec_of(site):
    found = json.loads(site.release.kubectl("get", "statefulset/etcd", "-o", "json"))
    return found["spec"], found["metadata"].get("annotations")


def claims(site):
    return site.release.kubectl("get", "pvc", "-o", "jsonpath={.items[*].metadata['uid','deletionTimestamp']}")


def assert_back(site, spec=None):
    """The chart's own pods serve every acknowledged write, and nothing else is left."""
    site.release.wait_ready()
    site.assert_nothing_lost()
    pods = site.release.pods()
    assert sorted(pods) == MEMBERS[: site.size]
    assert all(pod["metadata"]["ownerReferences"][0]["kind"] == "StatefulSet" for pod in pods.values())
    assert spec in (None, spec_of(site))
    for ordinal in site.release.ordinals:
        assert not (site.release.volume(ordinal) / "erased.log").exists()
        assert not (site.release.data_dir(ordinal) / "proxy").exists()


def cut_and(site, damage):
    """Cut the power of every node under load, call ``damage``, and wait for Kubernetes to come back."""
    with site.writing():
        site.lab.cut()
    damage()
    site.lab.boot()
    site.lab.wait_api()

    def has_restarted():
        states = [pod["status"].get("containerStatuses", [{}])[0] for pod in site.release.pods().values()]
        return all(state.get("restartCount") for state in states)

    site.wait(has_restarted, "kubelet starts the pods again", 300)


def crash_and(site, damage):
    """Kill the members and call ``damage``, while kubelet cannot restart them."""
    for host in site.hosts:
        site.lab.ssh(host.name, "pkill -STOP -x kubelet")
    with site.writing():
        kill = f"for pid in $(grep -ls 'etcd-headless.{site.release.namespace}[.:]' /proc/[0-9]*/environ /proc/[0-9]*/cmdline"
        kill += ' | cut -d/ -f3); do [ "$(cat /proc/$pid/comm)" != etcd ] || kill -9 $pid; done 2>/dev/null; :'
        for host in site.hosts:
            site.lab.ssh(host.name, kill)
    damage()
    for host in site.hosts:
        site.lab.ssh(host.name, "pkill -CONT -x kubelet")


def tear(site, *ordinals):
    return lambda: [tear_db(site.release.data_dir(ordinal)) for ordinal in ordinals or site.release.ordinals]


def test_round_trip(install):
    site = install(hosts=1, layout="bitnami", older=True, whenScaled="Delete", rootPassword="hunter2-root")
    spec, before = spec_of(site), claims(site)
    crash_and(site, tear(site))
    report = site.json("-vv", "recover", *site.yes)
    assert (report["verdict"], report["predicted_lost_max"]) == ("rebuild", 0)
    assert_back(site, spec)
    assert claims(site) == before
    assert [
        line["result"]["relayed"] for line in site.children[-1].journal() if "relayed" in line.get("result", ())
    ] == [0]
    written = [path.read_text() for path in (*site.state.rglob("*.json*"), *site.folder.glob("requorum-*"))]
    assert "hunter2-root" not in "".join(written)


def test_reading_changes_nothing_and_warns_in_advance(install):
    site = install(layout="bitnami", older=True, disasterRecovery=True, whenScaled="Delete")
    before = spec_of(site), {name: pod["metadata"]["uid"] for name, pod in site.release.pods().items()}
    ended = site.requorum("check", "-o", "json", codes=(3,))
    assert "helper pod" in ended.err
    assert all(f'"{name}"' in ended.out for name in ("disaster-recovery", "stop-hook", "claims-deleted"))
    assert (spec_of(site), {name: pod["metadata"]["uid"] for name, pod in site.release.pods().items()}) == before
    code, screen = site.dialogue(["on-call"])
    assert (code, "running" in screen) == (3, True), screen
    assert "requorum harden" not in screen
    for command in ("shutdown", "startup", "harden"):
        site.fails("not-applicable", command, "--yes", "--confirm", "x")


def test_a_power_cut_with_torn_dbs_and_a_loop_that_restores_the_replicas(install):
    site = install(layout="kamaji", whenScaled="Delete")
    spec, before = spec_of(site), claims(site)
    cut_and(site, tear(site))
    child = site.start("recover", *site.yes, "-o", "json")
    with replica_loop(site):
        child.wait_for_step("look again")
        while "hand back" not in child.started_steps() and child.process.poll() is None:
            running = [name for name, pod in site.release.pods().items() if pod["spec"].get("nodeName")]
            assert "hand back" in child.started_steps() or not set(running) & set(MEMBERS)
        site.end(child, codes=(0, 3), seconds=600)
    assert_back(site, spec)
    assert claims(site) == before


@contextmanager
def replica_loop(site):
    scale = site.lab.kubectl_argv("-n", site.release.namespace, "scale", "statefulset/etcd", "--replicas=3")
    argv = network.enter(site.lab.name, ["sh", "-c", 'while :; do "$@" >/dev/null; sleep 1; done', "sh", *scale])
    with subprocess.Popen(argv) as loop:
        try:
            yield
        finally:
            loop.kill()


def scale_down(site):
    site.release.kubectl("scale", "statefulset/etcd", "--replicas=0")
    site.wait(lambda: not site.release.pods(), "the pods are gone", 180)


def test_two_members_were_removed_by_stop_hooks(install):
    site = install(layout="bitnami", older=True, podManagementPolicy="OrderedReady")
    spec = spec_of(site)
    for replicas in (2, 1):
        time.sleep(6)  # etcd removes no member until the others have been connected for 5 s
        site.release.kubectl("scale", "statefulset/etcd", f"--replicas={replicas}")
        site.wait(lambda count=replicas: len(site.release.pods()) == count, "a pod is gone", 120)
    assert len(run([*site.client(0), "member", "list"]).stdout.splitlines()) == 1
    scale_down(site)
    data = [fingerprint(site.release.data_dir(ordinal)) for ordinal in site.release.ordinals]
    report = site.json("recover", *site.yes)
    assert_back(site, spec)
    site.another_machine()
    site.json("rollback", report["run"], *site.yes, "--discard-writes=100")
    assert (site.release.pods(), spec_of(site)[0]["replicas"]) == ({}, 0)
    for ordinal, old in enumerate(data):
        new = fingerprint(site.release.data_dir(ordinal))
        assert {path: entry[0] for path, entry in new.items()} == {path: entry[0] for path, entry in old.items()}


def test_a_stop_hook_that_may_erase_the_data_is_not_run(install):
    site = install(hosts=1, replicas=1, stopHook=["/usr/local/bin/etcd", "--version"])
    before = site.release.pods()["etcd-0"]["metadata"]["uid"]
    site.selection += ("--store", site.folder / "store")
    site.json("backup", "create")
    refusal = site.requorum("restore", "latest", *site.yes, codes=(4,)).err
    assert "runs /usr/local/bin/etcd, which requorum cannot read" in " ".join(refusal.split())
    assert site.release.pods()["etcd-0"]["metadata"]["uid"] == before
    assert_back(site)


def test_the_advice_for_an_erasing_stop_hook_keeps_every_write(install):
    site = install(hosts=1, replicas=1, image=SCRIPTED_IMAGE, stopHook=["bash", "-c", "rm -r /var/lib/etcd/*"])
    site.selection += ("--store", site.folder / "store")
    site.json("backup", "create")
    site.write()
    refusal = site.requorum("restore", "latest", *site.yes, codes=(4,)).err
    site.end(site.start(*shlex.split(printed(refusal, "requorum backup"))[1:], inventory=False), codes=(0, 3))
    site.release.helm("upgrade", stopHook=[])
    site.release.kubectl("rollout", "status", "statefulset/etcd")
    site.release.wait_ready()
    site.follow(printed(site.critical(), "requorum restore"))
    assert_back(site)


def test_a_stop_hook_that_erases_only_with_a_quorum(install):
    site = install(hosts=1, stopHook=["sh", "-c", "etcdctl member remove $ID && rm -r /var/lib/etcd/*"])
    assert "while the cluster has a leader" in " ".join(site.critical("--ready").split())
    crash_and(site, tear(site, 1, 2))
    report = site.json("recover", *site.yes)
    site.fails("takeover-blocked", "rollback", report["run"], *site.yes, "--discard-writes=100")
    assert_back(site)


def test_a_stale_member_id(install):
    site = install(layout="bitnami", older=True)

    def damage():
        for ordinal in (1, 2):
            (site.release.data_dir(ordinal) / "member_id").write_text("1234\n")
            tear_db(site.release.data_dir(ordinal))

    crash_and(site, damage)
    site.requorum("init", "--save", "etcd.yaml")
    (site.folder / "fleet.yaml").write_text("fleet: all\nclusters: [etcd.yaml]\n")
    site.selection = ()
    (row,) = site.end(
        site.start("fleet", "recover", "--yes", "--confirm=all", "-o", "json"),
        codes=(3, 4),
        seconds=400,
        no_error_line=True,
    ).answer["clusters"]
    site.requorum(*shlex.split(row["next_command"])[1:], "--yes", "--confirm", row["name"], codes=(0, 3), seconds=400)
    assert_back(site)


def test_two_emptied_volumes(install):
    site = install(layout="vcluster")
    scale_down(site)
    for ordinal in (0, 2):
        shutil.rmtree(site.release.data_dir(ordinal) / "member")
    plan = site.json("plan", "--save", site.folder / "plan.json")
    site.end(
        site.start("recover", "--plan", "plan.json", "--yes", "--confirm", plan["cluster"], inventory=False),
        codes=(0, 3),
    )
    assert_back(site)


def printed(text, program):
    return re.search(rf"`({program} [^`]+)`", " ".join(text.split()))[1]


def run_printed(site, command):
    run(network.enter(site.lab.name, ["sh", "-c", command]), env=site.env | {"HOME": str(site.lab.directory)})


@pytest.mark.parametrize("deleted", [(0,), (1,), (2,), (0, 1), (0, 2), (1, 2)], ids=lambda it: "".join(map(str, it)))
@pytest.mark.parametrize("state", ["stopped", "running"])
def test_deleted_claims(install, state, deleted):
    site = install(hosts=1)
    spec = spec_of(site)
    if state == "stopped":
        scale_down(site)
    for ordinal in deleted:
        site.release.delete_claim(ordinal)
    if state == "running":
        site.wait(lambda: site.release.kubectl("get", "pods").count("CrashLoop") == len(deleted), "they fail", 120)
    before, report = claims(site), site.json("survey")
    assert claims(site) == before
    command = (*report["next"][0]["argv"][1:], "--yes", "--confirm", report["verdict"]["cluster"])
    site.end(site.start(*command, inventory=False), codes=(0, 3), seconds=600)
    assert_back(site, spec)


def next_command(site):
    return re.search(r"next: (requorum .*)", site.requorum("survey", "--verify", codes=(0, 3)).out)[1]


def delete_claims_and_scale(site, deleted, replicas):
    scale_down(site)
    for ordinal in deleted:
        site.release.delete_claim(ordinal)
    site.release.kubectl("scale", "statefulset/etcd", f"--replicas={replicas}")
    if replicas:
        site.wait(lambda: all(map(site.release.is_serving, deleted)), "an empty cluster serves", 240)


@pytest.mark.parametrize("replicas", [0, 3], ids=["stopped", "running"])
def test_every_claim_was_deleted(install, replicas):
    site = install(hosts=1)
    site.selection += ("--store", site.folder / "store")
    site.json("backup", "create")
    delete_claims_and_scale(site, (0, 1, 2), replicas)
    site.follow(next_command(site).replace(" --dry-run", ""))
    assert_back(site)


def test_a_run_ends_by_finding_a_second_cluster(install):
    site = install(hosts=1)
    delete_claims_and_scale(site, (0, 1), 0)
    off = ("--powered-off=etcd-0", "--powered-off=etcd-1")
    yes = ("--yes", "--confirm", site.json("survey", *off)["verdict"]["cluster"])
    child = site.start("recover", *off, *yes)
    child.wait_for_step("lock")
    child.kill()
    site.release.kubectl("scale", "statefulset/etcd", "--replicas=2")
    site.wait(lambda: all(map(site.release.is_serving, (0, 1))), "an empty cluster serves", 240)
    run_id = site.run_name()
    assert "two-clusters" in str(site.json("resume", run_id, "--take-over", *yes))
    site.fails("two-clusters", "cleanup", run_id, *yes)
    site.lab.ssh(site.hosts[0].name, "pkill -STOP -f '^[^ ]*etcd .*--name=etcd-[01]'")
    assert "does not give its status" in " ".join(site.requorum("cleanup", run_id, *yes, codes=(4,)).err.split())
    site.lab.ssh(site.hosts[0].name, "pkill -CONT -x etcd")
    site.wait(lambda: all(map(site.release.is_serving, (0, 1))), "the empty cluster serves again", 240)
    advice = site.critical()
    for command in ("fence", "recover"):
        site.follow(printed(advice, f"requorum {command}"))
    assert_back(site)


def test_a_member_that_was_scaled_away_is_started_as_printed(install):
    site = install(hosts=1)
    site.release.kubectl("scale", "statefulset/etcd", "--replicas=2")
    site.wait(lambda: len(site.release.pods()) == 2 and site.release.is_serving(0), "two members serve", 120)
    assert site.json("survey")["verdict"]["cause"]["code"] == "stopped"
    run_printed(site, re.search(r"next: (kubectl .*)", site.requorum("survey", codes=(0, 3)).out)[1])
    assert_back(site)


def test_helm_can_upgrade_during_a_run(install):
    site = install(hosts=1, replicas=1)
    crash_and(site, tear(site))
    yes = site.yes
    child = site.start("recover", *yes)
    child.wait_for_step("fence", "done")
    child.kill()
    site.release.helm("upgrade")
    assert "nodeName" not in site.release.pods()["etcd-0"]["spec"]
    site.json("resume", site.run_name(), "--take-over", *yes)
    site.release.wait_ready()
    site.assert_nothing_lost()


def patch_template(site, *changes):
    steps = [{"op": "add", "path": f"/spec/template/spec/{path}", "value": value} for path, value in changes]
    site.release.kubectl("patch", "statefulset/etcd", "--type=json", "-p", json.dumps(steps))
    site.release.kubectl("rollout", "status", "statefulset/etcd")
    site.release.wait_ready()


def test_missing_secrets_stop_only_a_run(install):
    site = install(hosts=1, replicas=1)
    release = site.release
    release.kubectl("create", "secret", "generic", "empty")
    for name in ("variables", "files"):
        release.kubectl("create", "secret", "generic", name, "--from-literal=A=b")
    patch_template(
        site,
        *(("containers/0/envFrom/-", {"secretRef": {"name": name}}) for name in ("empty", "variables")),
        ("volumes", [{"name": "files", "secret": {"secretName": "files"}}]),
        ("containers/0/volumeMounts/-", {"name": "files", "mountPath": "/files"}),
    )
    assert site.json("check", "--ready")["state"] != "critical"
    release.kubectl("delete", "secret/variables", "secret/files", "configmap/etcd")
    assert site.json("backup", "create", "--store", site.folder / "store")["verification"]["passed"]
    named = set(re.findall(r"(?:Secret|ConfigMap) \w+", site.critical()))
    assert named == {"Secret variables", "Secret files", "ConfigMap etcd"}
    assert "Secret" in site.critical("--ready")


def test_a_user_that_only_the_image_knows(install):
    site = install(hosts=1, replicas=1)
    release, yes = site.release, site.yes
    release.kubectl("label", f"namespace/{release.namespace}", "pod-security.kubernetes.io/enforce-")
    patch_template(site, ("containers/0/securityContext", {}))
    crash_and(site, tear(site))

    def helpers():
        return set(re.findall(r"pod/(\S+-requorum-\S+)", release.kubectl("get", "events")))

    before = helpers()
    site.json("recover", *yes)
    assert len(helpers() - before) == 1
    assert_back(site)
    assert {path.stat().st_uid for path in release.volume(0).rglob("*")} == {1001}


def test_the_archiver_keeps_one_helper(install):
    site = install(hosts=1)
    site.requorum("init", "--save", inventory := site.folder / "etcd.yaml")
    settings = {"stores": [str(site.folder / "store")], **archive_settings(site)[0]}
    inventory.write_text(f"{inventory.read_text()}backups: {json.dumps(settings)}\n")
    site.selection = ("-i", inventory)
    child = site.start("backup", "archive", "--follow")
    site.wait(lambda: [*(site.folder / "store").rglob("*.age")], "the archive has a base", 240)
    site.wait(lambda: len(site.release.pods()) == len(MEMBERS) + 1, "the other helpers are gone", 120)
    assert child.process.poll() is None


def test_a_retained_volume_is_not_taken_for_an_empty_one(install):
    site = install(hosts=1, replicas=1)
    scale_down(site)
    site.release.delete_claim(0, retain=True)
    run_printed(site, printed(site.requorum("survey", codes=(5,)).err, "kubectl"))
    site.wait(lambda: "Bound" in site.release.kubectl("get", "pvc"), "the claim is bound")
    site.json("recover", *site.yes)
    assert_back(site)


def test_members_that_are_left_out_do_not_start(install):
    site = install(hosts=1)
    scale_down(site)
    site.release.delete_claim(0)
    site.release.delete_claim(1)
    off = ("--powered-off=etcd-0", "--powered-off=etcd-1")
    site.json("recover", *off, "--yes", "--confirm", site.json("survey", *off)["verdict"]["cluster"])
    assert [name for name, pod in site.release.pods().items() if pod["spec"].get("nodeName")] == ["etcd-2"]
    fences = [item for item in site.json("status")["items"] if item["kind"] == "fence"]
    assert [item["host"] for item in fences] == MEMBERS[:2]
    for item in fences:
        site.end(site.start(*shlex.split(item["command"])[1:], *site.yes, inventory=False), codes=(0, 3), seconds=600)
    assert_back(site)


def test_names_that_work_only_inside_the_pod(install):
    site = install(hosts=1, layout="kamaji", bareNames=True)
    assert site.json("check")["state"] != "critical"
    crash_and(site, tear(site, 0, 1))
    site.json("recover", *site.yes)
    assert_back(site)
    site.release.helm("upgrade", partition=1)


def test_a_failed_upgrade(install):
    site = install(hosts=1, layout="bitnami", rootPassword="hunter2-root")
    release, yes = site.release, site.yes
    release.helm("upgrade", image="localhost:1/missing")
    site.wait(lambda: "Image" in release.kubectl("get", "pod/etcd-2", "--ignore-not-found"), "the image is missed", 120)
    secret = json.loads(release.kubectl("get", "secret/etcd-root", "-o=json"))
    release.kubectl("delete", "secret/etcd-root")
    (password := site.folder / "password").write_text("hunter2-root")
    login = ("--etcd-user", "root", "--etcd-password-file", password)
    assert site.json("backup", "create", "--store", site.folder / "store", *login)["verification"]["passed"]
    assert "Secret etcd-root" in site.critical(*login)
    release.create(secret | {"metadata": {"name": "etcd-root"}})
    crash_and(site, tear(site, 0, 1))
    run_printed(site, printed(site.requorum("recover", *yes, codes=(4,)).err, "helm"))
    site.json("recover", *yes)
    assert_back(site)


def test_a_held_rollout_with_a_bad_setting(install):
    site = install(hosts=1)
    release, yes = site.release, site.yes
    release.helm("upgrade", retention="1day", partition=2)
    site.wait(lambda: "CrashLoop" in release.kubectl("get", "pod/etcd-2", "--ignore-not-found"), "etcd fails", 120)
    assert "1day" in site.critical("--ready")
    crash_and(site, tear(site, 0, 1))
    spec, refusal = spec_of(site), site.requorum("recover", *yes, codes=(4,)).err
    assert ("1day" in refusal, spec_of(site)) == (True, spec)
    release.helm("upgrade", retention="1h", partition=2)
    run_printed(site, printed(refusal, "kubectl"))
    spec = spec_of(site)
    site.json("recover", *yes)
    assert_back(site, spec)
    variables = [pod["spec"]["containers"][0]["env"] for _, pod in sorted(release.pods().items())]
    assert [it["value"] for env in variables for it in env if "RETENTION" in it["name"]] == ["0", "0", "1h"]
    release.helm("upgrade", retention="1h")


RESOURCES = {"requests": {"cpu": "50m", "memory": "256Mi"}, "limits": {"memory": "1Gi"}}


def admit_only_like_the_member(release, *expressions):
    """Require the member's user, its label and limits like its own, which must be :data:`RESOURCES`."""
    name = release.namespace
    limits = {"type": "Container", "min": RESOURCES["requests"], "max": RESOURCES["limits"]}
    rule = {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]}
    user = "c.securityContext.?runAsUser.or(object.spec.securityContext.?runAsUser).orValue(0) == 1001"
    expressions += ("'app' in object.metadata.labels", f"object.spec.containers.all(c, {user})")
    policy = {"matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": it} for it in expressions]}
    scope = {"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": name}}}
    binding = {"policyName": name, "validationActions": ["Deny"], "matchResources": scope}
    common = {"apiVersion": "admissionregistration.k8s.io/v1", "metadata": {"name": name}}
    release.create(
        common | {"apiVersion": "v1", "kind": "LimitRange", "spec": {"limits": [limits]}},
        common | {"apiVersion": "v1", "kind": "ResourceQuota", "spec": {"hard": {"limits.memory": "100Gi"}}},
        common | {"kind": "ValidatingAdmissionPolicy", "spec": policy},
        common | {"kind": "ValidatingAdmissionPolicyBinding", "spec": binding},
    )


def test_a_namespace_with_admission_rules(install):
    site = install(hosts=1, replicas=1, resources=RESOURCES)
    admit_only_like_the_member(site.release, "object.metadata.labels.app == 'etcd' || 'tool' in object.metadata.labels")
    crash_and(site, tear(site))
    assert "--pod-overlay" in site.requorum("survey", codes=(5,)).err
    (overlay := site.folder / "overlay.yaml").write_text("metadata: {labels: {tool: requorum}}\n")
    site.selection += ("--pod-overlay", overlay)
    assert "--pod-overlay" in next_command(site)
    child = site.start("recover", *site.yes, "-o", "json")
    child.wait_for_step("lock")
    drain = ("--dry-run=server", "--ignore-daemonsets", "--delete-emptydir-data", "--pod-selector=requorum.io/role")
    assert "requorum" in site.lab.kubectl("drain", "node1", *drain)
    site.end(child, codes=(0, 3), seconds=600)
    assert_back(site)


def test_the_data_survives_automatic_disaster_recovery(install):
    site = install(layout="bitnami", disasterRecovery=True)
    for host in site.hosts:
        snapshots = host.root / "var/lib/volumes" / site.release.namespace / "etcd-snapshots"
        run([*site.client(0), "snapshot", "save", snapshots / "db-1"])
        (snapshots / "db-1").chmod(0o644)
    site.write()
    scale_down(site)
    (snapshots / ".disaster_recovery").touch()
    report = site.json("recover", *site.yes)
    assert report["verdict"] == "start as is"
    assert_back(site)

    site.json("fence", *site.yes)
    lifted = site.json("fence", "--lift", codes=(1, 5, 7))
    assert all("requorum recover" in host["what"] for host in lifted["hosts"])
    site.json("recover", *site.yes)
    assert_back(site)


STEPS = ("fence", "look again", "build source", "set aside", "move in", "configure", "start", "prove", "hand back")


def test_every_step_can_be_rolled_back_and_resumed_elsewhere_after_an_eviction(install):
    site = install()
    spec = spec_of(site)
    scale_down(site)
    tear(site)()
    yes = site.yes
    data = [fingerprint(site.release.data_dir(ordinal) / "member") for ordinal in site.release.ordinals]

    def interrupt(child, step):
        child.wait_for_step(step, "done")
        child.kill()
        site.release.kubectl("delete", "pods", "-l", "requorum.io/member=etcd-1", "--force")
        site.another_machine()

    for step in STEPS:
        child = site.start("recover", *yes)
        child.wait_for_step("lock")
        run_id = site.run_name()
        interrupt(child, step)
        site.json("rollback", run_id, "--take-over", "--discard-writes=1", *yes)
        now = [fingerprint(site.release.data_dir(ordinal) / "member") for ordinal in site.release.ordinals]
        assert [{path: entry[0] for path, entry in it.items()} for it in now] == [
            {path: entry[0] for path, entry in it.items()} for it in data
        ]
        assert spec_of(site) == (spec[0] | {"replicas": 0}, spec[1])
        site.json("cleanup", run_id, *yes)
    child = site.start("recover", *yes)
    child.wait_for_step("lock")
    run_id = site.run_name()
    for step in STEPS:
        interrupt(child, step)
        child = site.start("resume", run_id, "--take-over", *yes)
    site.end(child, codes=(0, 3), seconds=600)

    def running_helpers():
        return site.release.kubectl("get", "pods", "-l=requorum.io/role", "--field-selector=status.phase=Running")

    site.wait(lambda: not running_helpers(), "the helpers of the killed commands exit", 120)
    site.survey()
    assert_back(site, spec)


def test_the_other_commands(install):
    site = install(layout="bitnami", older=True, rootPassword="hunter2-root")
    spec, store = spec_of(site), ("--store", site.folder / "store")
    site.requorum("init", "--save", site.folder / "etcd.yaml")
    site.selection = ("-i", site.folder / "etcd.yaml")
    assert site.json("backup", "create", *store)["verification"]["passed"]
    backed_up, yes = set(site.acknowledged), site.yes
    site.write()
    assert "/key/0-0" in site.requorum("history", "live", "--prefix", "/key/", codes=(0, 3)).out
    site.json("maintain", *yes)

    crash_and(site, tear(site, 2))
    site.wait(lambda: site.release.is_serving(0), "two members form a quorum", 180)
    site.json("member", "replace", "etcd-2", *yes)
    assert_back(site, spec)

    report = site.json("restore", "latest", *store, *yes)
    assert all(key.startswith("/key/0-") for key in site.served())
    written, site.acknowledged = site.acknowledged, backed_up
    assert_back(site, spec)
    site.json("rollback", report["run"], *yes)  # the stop hooks have removed no member from the old data
    site.acknowledged = written
    assert_back(site, spec)
    site.json("cleanup", report["run"], *yes)
    assert not [
        path for ordinal in site.release.ordinals for path in site.release.volume(ordinal).rglob(f"*{report['run']}*")
    ]
    (site.folder / "fleet.yaml").write_text("schema: requorum/Fleet/v1\nclusters: [etcd.yaml]\n")
    ended = site.end(site.start("fleet", "check", "-o", "json", inventory=False), codes=(0, 3))
    assert [result["operation"] for row in ended.answer["clusters"] for result in row["results"]] == ["check"]


def test_a_revision_is_staged_while_the_pods_serve(install):
    site = install(layout="bitnami", older=True, rootPassword="hunter2-root")
    spec = spec_of(site)
    site.restore_to_now()
    assert_back(site, spec)


def test_a_node_that_is_down(install):
    site = install()
    crash_and(site, tear(site, 0, 1))
    site.lab.cut("node3")
    try:
        spec, off = spec_of(site), "--powered-off=etcd-2"
        assert "node3 does not respond" in site.requorum("plan", codes=(4, 5), seconds=400).err
        name = site.json("survey", off)["verdict"]["cluster"]
        site.json("recover", off, "--yes", "--confirm", name)
        assert site.acknowledged <= site.served(0) & site.served(1)
    finally:
        site.lab.boot()
        site.lab.wait_api()
    site.json("member", "replace", "etcd-2", *site.yes, "--wait=3m")
    assert_back(site, spec)


def test_bad_input_changes_nothing(install):
    site = install(hosts=1, replicas=1)
    release, spec = site.release, spec_of(site)
    crash_and(site, tear(site))
    yes = site.yes

    def error(*args, code=5):
        return site.requorum("recover", *yes, *args, codes=(code,)).err

    assert "--helper-image" in error("--helper-image", "localhost:1/missing")
    release.kubectl("create", "quota", "pods", "--hard=pods=1")
    site.wait(lambda: "used" in release.kubectl("get", "quota/pods", "-o=json"), "the quota is counted")
    assert "exceeded quota" in error()
    release.kubectl("delete", "quota", "pods")

    release.kubectl("label", "statefulset/etcd", "helm.toolkit.fluxcd.io/name=etcd")
    hint = error(code=4)
    assert '{"spec":{"suspend":true}}' in hint
    assert "flux-client-side-apply" in hint
    release.kubectl("label", "statefulset/etcd", "helm.toolkit.fluxcd.io/name-")

    release.kubectl("create", "serviceaccount", "reader")
    config = json.loads(release.kubectl("config", "view", "--raw", "-o=json"))
    config["users"][0]["user"] = {"token": release.kubectl("create", "token", "reader").strip()}
    (limited := site.folder / "limited").write_text(json.dumps(config))
    assert "create pods/exec" in error("--kubeconfig", limited, code=1)

    unbound = {**spec[0], "selector": {"matchLabels": {"app": "new"}}}
    unbound["template"] = spec[0]["template"] | {"metadata": {"labels": {"app": "new"}}}
    release.create({"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "new"}, "spec": unbound})
    child = site.start("survey", "--statefulset", f"{release.namespace}/new", inventory=False)
    assert "data-new-0, which has no volume" in site.end(child, codes=(0, 3)).out
    release.kubectl("delete", "statefulset/new", "--cascade=foreground")

    other = {**spec[0], "replicas": 0, "template": json.loads(json.dumps(spec[0]["template"]))}
    other["template"]["spec"]["containers"] = [{"name": "db", "image": "postgres"}]
    release.create({"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "db"}, "spec": other})
    assert (
        "does not run etcd"
        in site.end(site.start("survey", "--statefulset", f"{release.namespace}/db", inventory=False), codes=(2,)).err
    )
    assert (spec_of(site), [*release.pods()]) == (spec, ["etcd-0"])
    assert not [*(release.volume(0) / ".requorum").glob("2*")]

    role = (
        (ROOT / "docs/reference/workloads.md").read_text().partition("```yaml\napiVersion: rbac")[2].partition("```")[0]
    )
    release.create(yaml.safe_load(f"apiVersion: rbac{role}"))
    release.kubectl(
        "create", "rolebinding", "requorum", "--role=requorum", f"--serviceaccount={release.namespace}:reader"
    )
    site.json("recover", *yes, "--kubeconfig", limited)
    assert_back(site, spec)


def test_a_cron_job_takes_backups(install, tmp_path, monkeypatch):
    (archive,) = build(tmp_path / "dist", "image").glob("*.oci.tar")
    site = install(hosts=1, replicas=1, layout="bitnami", rootPassword="hunter2-root", resources=RESOURCES)
    admit_only_like_the_member(site.release)
    management.set_up(site.lab, archive)
    site.requorum("init", "--save", inventory := tmp_path / "etcd.yaml")
    site.selection = ("-i", inventory)
    archive, decrypt = archive_settings(site)
    with s3_store(site, monkeypatch, **archive | {"every": "1m"}, **new_signer(tmp_path / "signing")) as (store, keys):
        settings = json.loads((site.lab.inventory / "group_vars/all/backups.yml").read_text())["requorum_backups"]
        inventory.write_text(f"{inventory.read_text()}backups: {json.dumps(settings)}\n")
        schedule = ("backup", "schedule", "--image", f"localhost/requorum:{__version__}", "--env-file")
        (no_keys := tmp_path / "no-keys").write_text("AWS_EC2_METADATA_DISABLED=true\n")
        site.fails("store-failed", *schedule, no_keys, code=1)
        assert site.release.kubectl("get", "cronjobs,roles", "-o=name") == ""
        assert site.json(*schedule, keys)["timers"][0]["change"] == "installed"
        known = verified(store)
        assert known
        site.write()
        site.wait(lambda: verified(store) - known, "the CronJob takes a backup", 300)
        public = site.release.kubectl("get", "cronjobs,jobs,pods", "-o=json")
        assert not [secret for secret in ("hunter2-root", minio.SECRET_KEY) if secret in public]
        site.wait(lambda: not site.json("backup", "schedule", "--show")["warnings"], "the archive has no lag", 300)
        site.write()
        wait_for_shipment(site)
        site.json("restore", "latest", *decrypt, *site.yes)
        site.release.wait_ready()
        site.assert_nothing_lost()
        wait_for_shipment(site)
        site.json("backup", "schedule", "--remove")
        assert "requorum" not in site.release.kubectl(
            "get", "cronjobs,deployments,roles,secrets,serviceaccounts", "-o=name"
        )
