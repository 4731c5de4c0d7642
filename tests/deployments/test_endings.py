"""How an ending is read from each supervisor's records, and which findings it gives."""

import json
import os
import shlex
import time
import tomllib
from dataclasses import replace

import pytest

from requorum.deployments.process.values import ProcessDeployment
from requorum.deployments.staticpod import cgroups, probe_faults
from requorum.deployments.staticpod.values import CgroupMismatch, Daemon, KubeletEvidence, StaticPodDeployment
from requorum.deployments.systemd.values import SystemdDeployment
from requorum.etcd import server_messages
from requorum.hosts.connection import LocalConnection
from requorum.hosts.system import commands, container_endings, ending_logs, pod_endings, unit_endings
from requorum.hosts.system.ending import Ending, Probe
from requorum.verdict.checks import endings
from tests.helpers.evidence import sound, survey
from tests.helpers.stand_in_host import StandInHost

NOW = 1_800_000_000


def zap(level, message, **fields):
    return json.dumps({"level": level, "msg": message, **fields}, separators=(",", ":"))


STARTED = zap("info", "Running: ")
HARMLESS = [
    zap("info", "No snapshot found. Recovering WAL from scratch!"),
    zap("warn", "stopping secure grpc server due to error", error="use of closed network connection"),
    zap("error", "setting up serving from embedded etcd failed.", error="http: Server closed"),
    zap("info", "cmux::serve"),
]
ELECTION = zap("info", "8e9e05c52164694d is starting a new election at term 2")
LEADER = zap("info", "raft.node: 8e9e05c52164694d elected leader 8e9e05c52164694d at term 3")
SIGNAL = zap("info", "received signal; shutting down", signal="terminated")
FATAL = zap("fatal", "discovery failed", error="listen tcp: address already in use")
DUPLICATE = "member has been registered with discovery service"
TOCOMMIT = "tocommit(9) is out of range [lastIndex(3)]. Was the raft log corrupted, truncated, or lost?"
STACK = ["", "goroutine 1 [running]:", "main.main()", "\tmain.go:31 +0x1"]


@pytest.mark.parametrize(
    ("lines", "error"),
    [
        ([STARTED, *HARMLESS], ""),
        (["2026-01-01 10:00:00.1 W | rafthttp: lost the TCP streaming connection"], ""),
        (["raft2026/01/01 10:00:00 INFO: 8e9e became follower at term 2"], ""),
        ([STARTED, FATAL, STARTED, *HARMLESS], ""),
        (STACK, ""),
        ([STARTED, FATAL, *HARMLESS], "discovery failed: listen tcp: address already in use"),
        ([zap("panic", TOCOMMIT), f"panic: {TOCOMMIT}", *STACK], TOCOMMIT),
        (["2026-01-01 10:00:00.1 C | etcdmain: bad"], "2026-01-01 10:00:00.1 C | etcdmain: bad"),
        (["2026-01-01T10:00:00Z\tfatal\tetcd.go:204\tbad"], "2026-01-01T10:00:00Z\tfatal\tetcd.go:204\tbad"),
        (["unexpected fault address 0x7f", "fatal error: fault", *STACK * 200], "fatal error: fault"),
        ([STARTED, FATAL, "flag provided but not defined: -x", "Usage:"], "flag provided but not defined: -x"),
        ([STARTED, FATAL, zap("warn", "failed to verify flags", error="bad")], "failed to verify flags: bad"),
        ([STARTED, zap("warn", DUPLICATE, error="found duplicate id"), *HARMLESS], f"{DUPLICATE}: found duplicate id"),
        (["/usr/local/bin/etcd: line 2: docker: not found"], "/usr/local/bin/etcd: line 2: docker: not found"),
    ],
)
def test_only_a_fatal_line_of_the_last_start_is_quoted(lines, error):
    assert server_messages.exit_error("\n".join(lines), failed=True) == error


@pytest.mark.parametrize(
    ("lines", "lacks"),
    [
        ([ELECTION, *HARMLESS], True),
        (["raft2026/01/01 10:00:00 INFO: 8e9e05c52164694d is starting a new election at term 2"], True),
        ([LEADER, zap("info", "raft.node: 8e9e05c52164694d lost leader 1 at term 4")], True),
        ([ELECTION, LEADER, zap("warn", "failed to publish local member to cluster through raft")], False),
        ([ELECTION, STARTED, *HARMLESS], False),
    ],
)
def test_wait_for_a_leader_is_recognized(lines, lacks):
    assert server_messages.lacks_leader("\n".join(lines)) == lacks


def findings(ending, deployment=None, **more):
    """Return the findings of a stopped member, by code."""
    stopped = replace(sound(1), deployment=deployment or SystemdDeployment(unit="etcd.service"), ending=ending, **more)
    return {finding.code: finding for finding in endings.findings(survey(stopped))}


@pytest.fixture
def host(tmp_path, monkeypatch):
    stand_in = StandInHost(tmp_path / "host")
    stand_in.install("journalctl", ":")
    monkeypatch.setattr(commands, "PATH", f"{stand_in.bin}:{commands.PATH}")
    return stand_in


@pytest.fixture(params=["python", "shell"])
def connection(request, host):
    return host.shell if request.param == "shell" else LocalConnection()


def ago(seconds, form="%a %Y-%m-%d %H:%M:%S UTC"):
    return time.strftime(form, time.gmtime(NOW - seconds))


def iso(seconds):
    return ago(seconds, "%Y-%m-%dT%H:%M:%S.000000001Z")


def install_journal(host, *, entries=(), log=(), kernel=""):
    texts = {"UNIT=*": "\n".join(map(json.dumps, entries)), "_TRANSPORT=kernel": kernel, "*": "\n".join(log)}
    cases = "".join(f"{pattern}) printf '%s\\n' {shlex.quote(text)};;\n" for pattern, text in texts.items())
    host.install("journalctl", f'case "$1" in\n{cases}esac')


def restarted(invocation, seconds_ago, result="timeout"):
    """Return systemd's entries about a start that lasted five seconds."""
    fields = [(5, {}), (0, {"UNIT_RESULT": result}), (-1, {"N_RESTARTS": "1"})]
    return [
        {"INVOCATION_ID": invocation, "__REALTIME_TIMESTAMP": f"{NOW - seconds_ago - before}000000", **more}
        for before, more in fields
    ]


class TestUnits:
    def read(self, host, connection, **properties):
        host.report_unit(**{"ActiveState": "failed", "InvocationID": "z", "TimeoutStartUSec": "5s", **properties})
        return connection.call(unit_endings.read, "etcd.service", "etcd", NOW)

    def test_oom_kill_names_the_limit_and_no_log_line(self, host, connection):
        install_journal(host, log=HARMLESS)
        ending = self.read(host, connection, Result="oom-kill", ExecMainCode=2, ExecMainStatus=9, MemoryMax=64 << 20)
        assert (ending.signal, ending.supervisor_result, ending.last_fatal_line) == (9, "oom-kill", "")
        (finding,) = findings(ending).values()
        assert (finding.code, finding.level) == ("oom-killed", "warning")
        assert "MemoryMax=64 MiB" in finding.text
        assert "MemoryMax=infinity" in finding.fix

    def test_kernel_shows_that_the_host_ran_out_of_memory(self, host, connection):
        install_journal(host, kernel="Out of memory: Killed process 71 (etcd) total-vm:11kB")
        killed = {"Result": "signal", "ExecMainCode": 2, "ExecMainStatus": 9, "ExecMainExitTimestamp": ago(5)}
        assert (
            "the host ran out" in findings(self.read(host, connection, **killed, MemoryMax=1 << 30))["oom-killed"].text
        )
        install_journal(host, kernel="Out of memory: Killed process 72 (java)")
        assert list(findings(self.read(host, connection, **killed))) == ["etcd-failed"]

    def test_kernel_is_not_asked_about_a_power_cut(self, host, connection):
        install_journal(host, kernel="Out of memory: Killed process 71 (etcd) total-vm:11kB")
        assert connection.call(ending_logs.with_kernel_log, Ending(at=NOW)).result == "unknown"

    @pytest.mark.parametrize(
        ("properties", "log", "codes"),
        [
            ({}, HARMLESS, ["start-timed-out"]),
            ({}, [ELECTION], []),
            ({"TimeoutStartUSec": "infinity"}, [], []),
            ({"ExecMainStartTimestampMonotonic": 5, "ActiveEnterTimestampMonotonic": 6}, [SIGNAL], []),
            ({"Result": "success", "ActiveState": "inactive"}, [SIGNAL, *HARMLESS], []),
        ],
        ids=["slow start", "no quorum", "already fixed", "slow stop", "clean stop"],
    )
    def test_only_a_slow_start_is_a_timeout(self, host, connection, properties, log, codes):
        install_journal(host, log=log)
        ending = self.read(
            host, connection, **{"Result": "timeout", "ExecMainCode": 2, "ExecMainStatus": 15, **properties}
        )
        assert list(findings(ending)) == codes

    @pytest.mark.parametrize(
        ("first", "uptime", "codes"),
        [(30, 2, ["start-timed-out", "restart-loop"]), (90000, 2, ["start-timed-out"]), (400, 300, [])],
        ids=["loop", "old restart", "outlived"],
    )
    def test_loop_is_seen_in_the_middle_of_a_start(self, host, connection, first, uptime, codes):
        install_journal(host, entries=[*restarted("a", first), *restarted("b", uptime + 10)])
        running = {"ActiveState": "activating", "MainPID": 7, "Result": "success", "NRestarts": 2}
        assert list(findings(self.read(host, connection, **running, ExecMainStartTimestamp=ago(uptime)))) == codes

    def test_journal_of_a_steady_member_is_not_read(self, host, connection):
        host.install("journalctl", f"touch {host.root}/read")
        assert self.read(host, connection, ActiveState="active", MainPID=7).result == "unknown"
        assert not (host.root / "read").exists()

    def test_fenced_member_is_not_blamed(self):
        fenced = ProcessDeployment(config="c", log="l", fenced_by="r1")
        assert not findings(Ending(result="failed", last_fatal_line="bad config"), fenced)


class TestContainers:
    def read(self, lines=(), restarts=0, **state):
        state = {"Status": "exited", "StartedAt": iso(20), "FinishedAt": iso(10), **state}
        details = {"State": state, "RestartCount": restarts, "HostConfig": {"Memory": 32 << 20}}
        return container_endings.from_engine(details, lambda: "\n".join(f"{iso(at)} {it}" for at, it in lines), NOW)

    @pytest.mark.parametrize("status", [0, 2, 137, 143, 255])
    def test_stop_and_power_cut_give_no_finding(self, status):
        assert not findings(self.read([(900, FATAL), (15, HARMLESS[0])], ExitCode=status))

    def test_oom_kill_and_panic_are_told_apart(self):
        assert "--memory=32 MiB" in findings(self.read(ExitCode=137, OOMKilled=True))["oom-killed"].text
        assert TOCOMMIT in findings(self.read([(11, f"panic: {TOCOMMIT}")], ExitCode=2))["etcd-failed"].evidence

    def test_running_container_loops_only_after_a_short_start(self):
        running = {"Status": "running", "StartedAt": iso(2), "ExitCode": 0, "restarts": 5}
        assert self.read([(12, STARTED), (11, FATAL), (1, STARTED)], **running).looping
        assert not self.read([(90000, STARTED), (11, FATAL), (1, STARTED)], **running).looping

    @pytest.mark.parametrize(
        ("last", "codes"),
        [
            ({"exitCode": 137, "reason": "OOMKilled"}, ["oom-killed", "restart-loop"]),
            ({"exitCode": 0, "reason": "Completed"}, ["probe-killed", "restart-loop"]),
            ({"exitCode": 255, "reason": "Unknown"}, []),
        ],
    )
    def test_pod_of_a_statefulset(self, last, codes):
        last = {**last, "startedAt": iso(50), "finishedAt": iso(10)}
        status = {"restartCount": 4, "state": {"running": {"startedAt": iso(5)}}, "lastState": {"terminated": last}}
        spec = {"resources": {"limits": {"memory": "64Mi"}}, "livenessProbe": {"periodSeconds": 10}}
        ending = container_endings.from_pod(spec, status, lambda _: "", NOW)
        assert (ending.memory_limit, list(findings(ending))) == (64 << 20, codes)


class TestStaticPods:
    @pytest.fixture
    def pod(self, host):
        host.report_unit(MainPID=5, ExecMainStartTimestamp=ago(600))
        return pod_endings.Pod(namespace="ns", name="etcd-cp1", container="etcd", logs=str(host.root / "logs"))

    def ran(self, host, number, began, ended, *lines):
        """Write the files that kubelet keeps for one container."""
        log = host.root / f"logs/ns_etcd-cp1_0123/etcd/{number}.log"
        for path, at in ((log, ended), (host.root / f"pods/0123/containers/etcd/{number}", began)):
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(
                f"{iso(began)} stderr F {STARTED}\n" + "".join(f"{iso(ended)} stderr F {it}\n" for it in lines)
            )
            os.utime(path, (NOW - at, NOW - at))

    def test_fatal_line_is_outdated_once_a_start_has_outlived_it(self, host, connection, pod):
        self.ran(host, 9, 300, 299, FATAL)
        assert "already in use" in connection.call(pod_endings.read, pod, "kubelet", False, NOW).last_fatal_line
        self.ran(host, 10, 200, 100, *HARMLESS)
        for running in (True, False):
            ending = connection.call(pod_endings.read, pod, "kubelet", running, NOW)
            assert (ending.result, ending.restarts, ending.last_fatal_line) == ("unknown", 10, "")

    def test_restarts_before_kubelet_started_are_no_loop(self, host, connection, pod):
        for number, began in enumerate((90000, 900, 800, 90, 40)):
            self.ran(host, number, began, began - 30, SIGNAL)
        assert not connection.call(pod_endings.is_looping, pod, "kubelet", str(host.root), True, NOW)
        self.ran(host, 5, 5, 1)
        assert connection.call(pod_endings.is_looping, pod, "kubelet", str(host.root), True, NOW)
        ending = connection.call(pod_endings.read, pod, "kubelet", True, NOW)
        assert (ending.result, round(ending.lifetime)) == ("stopped", 30)

    @pytest.mark.parametrize(
        ("request_", "version", "right"),
        [
            ({"port": 2381, "path": "/health?exclude=NOSPACE"}, "3.5.1", None),
            ({"port": "probe-port", "path": "/livez"}, "3.6.4", None),
            ({"port": 2381, "path": "/readyz"}, "", None),
            ({"port": 2399, "path": "/livez"}, "3.5.16", "port: 2381"),
            ({"port": 2381, "path": "/livez"}, "3.5.9", "path: /health?serializable=true"),
            ({"port": 2379, "path": "/health"}, "3.5.16", ""),
        ],
    )
    def test_probe_is_compared_with_what_etcd_serves(self, request_, version, right):
        spec = {"livenessProbe": {"httpGet": request_}, "ports": [{"name": "probe-port", "containerPort": 2381}]}
        values = {"listen-metrics-urls": "http://127.0.0.1:2381", "listen-client-urls": "https://127.0.0.1:2379"}
        probe = probe_faults.with_fault(Probe(name="livenessProbe", patience=80), spec, values, version)
        assert (probe.right if probe.fault else None) == right


POD = StaticPodDeployment(manifests=("/etc/kubernetes/manifests/etcd.yaml",))
KUBELET = Daemon(unit="kubelet.service", state="inactive (dead)", ending=Ending())
CRASHING = replace(KUBELET, ending=Ending(result="failed", looping=True, last_fatal_line="no such flag"))
MISMATCH = CgroupMismatch(kubelet="systemd", runtime="cgroupfs", runtime_unit="containerd.service", runtime_config="c")


@pytest.mark.parametrize(
    ("node", "levels"),
    [
        ({}, {}),
        ({"kubelet": KUBELET}, {"kubelet-down": "warning"}),
        ({"kubelet": KUBELET, "fenced": True}, {}),
        ({"kubelet": CRASHING}, {"kubelet-down": "warning"}),
        ({"kubelet": replace(KUBELET, obstacle="masked")}, {"kubelet-down": "danger"}),
        ({"kubelet": CRASHING, "runtime": replace(KUBELET, obstacle="no-program")}, {"runtime-down": "danger"}),
        ({"kubelet": CRASHING, "swaps": ("/swap",), "certain": True}, {"swap-enabled": "danger"}),
        ({"swaps": ("/swap",)}, {"swap-enabled": "warning"}),
        ({"cgroups": MISMATCH}, {"cgroup-driver-mismatch": "info"}),
        ({"cgroups": replace(MISMATCH, unified=True)}, {"cgroup-driver-mismatch": "warning"}),
        ({"cgroups": replace(MISMATCH, kubelet="cgroupfs", runtime="systemd")}, {"cgroup-driver-mismatch": "danger"}),
    ],
)
def test_only_a_certain_failure_of_kubelet_is_a_danger(node, levels):
    found = findings(Ending(), POD, kubelet=KubeletEvidence(**node))
    assert {code: finding.level for code, finding in found.items()} == levels
    assert all(finding.evidence and finding.fix for finding in found.values())


@pytest.mark.parametrize("plugin", ["io.containerd.grpc.v1.cri", "io.containerd.cri.v1.runtime"])
def test_cgroup_driver_is_that_of_the_default_runtime(plugin):
    dump = f"""[plugins."{plugin}".containerd]
    default_runtime_name = "b"
    runtimes.a = {{runtime_type = "io.containerd.runc.v2"}}
    runtimes.b = {{runtime_type = "io.containerd.runc.v2", options.SystemdCgroup = true}}"""
    assert cgroups.containerd_driver(tomllib.loads(dump)) == "systemd"
    assert cgroups.containerd_driver(tomllib.loads(dump.replace('"b"', '"a"'))) == "cgroupfs"


@pytest.mark.parametrize(
    ("ending", "code"),
    [
        (Ending(probes=(Probe(name="livenessProbe", patience=80, fault="asks port 1"),)), "probe-killed"),
        (Ending(result="out-of-memory", looping=True), "oom-killed"),
        (Ending(result="stopped", looping=True), "restart-loop"),
        (Ending(result="stopped", looping=True, no_quorum=True), None),
        (Ending(result="failed", looping=True, last_fatal_line=TOCOMMIT), None),
    ],
)
def test_run_warns_only_of_a_loop_that_it_does_not_end(ending, code):
    cause = endings.lasting_cause(replace(sound(1), deployment=POD, ending=ending))
    assert (cause and cause.code) == code


@pytest.mark.parametrize(("status", "result"), [(137, "out-of-memory"), (255, "unknown"), (0, "stopped")])
def test_an_oom_mark_counts_only_if_the_container_died_of_it(status, result):
    assert container_endings.with_runtime_status(Ending(), status, "OOMKilled").result == result
