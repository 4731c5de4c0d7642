"""Recognizing the control plane's commands, the keys that they name, and their crash loops."""

import shlex

import pytest

from requorum.base.serialization import decoding
from requorum.deployments import key_paths
from requorum.deployments.controlplane import programs, readiness, scripts
from requorum.deployments.controlplane.programs import API_SERVER, Launch, State
from requorum.hosts.connection import LocalConnection
from requorum.survey.evidence.model import Service


@pytest.mark.parametrize(
    ("command", "program"),
    [
        ("/opt/bin/kube-apiserver", API_SERVER),
        ("/opt/rke-tools/entrypoint.sh kube-scheduler --kubeconfig=/k", "kube-scheduler"),
        ("/go-runner --log-file=/l kube-apiserver --etcd-servers x", API_SERVER),
        ("dumb-init -- kubelet --config /k", "kubelet"),
        ("/hyperkube controller-manager", "kube-controller-manager"),
        ("/opt/api-1.30 --etcd_servers=x --service-account-key-file=/k", API_SERVER),
        ("bash -ec 'ulimit -n 9999; exec /bin/kube-scheduler $OPTIONS'", "kube-scheduler"),
        ("systemctl restart kubelet --no-block", ""),
        ("agent --root /var/lib/kubelet --kubeconfig=/k", ""),
        ("agent --root=/var/lib/kubelet --kubeconfig=/k", ""),
        ("kubectl logs kube-apiserver --kubeconfig=/k", ""),
        ("k3s server --kube-apiserver-arg=v=2", ""),
        ("sh -c 'kubelet --version; sleep 9'", ""),
        ("", ""),
    ],
)
def test_only_components_are_recognized(command, program):
    assert programs.identify(scripts.unwrap(shlex.split(command), {})) == program


def test_a_script_reveals_its_arguments_unless_it_computes_them():
    script = 'exec kube-apiserver \\\n --secure-port=${PORT} "$@"\n'
    argv = scripts.unwrap(["sh", "-c", script, "sh", "--bind-address", "::1"], {"PORT": "8443"})
    assert readiness.ready_url(Launch(argv=argv)) == "https://[::1]:8443/readyz"
    assert not scripts.problem_of(argv)
    assert scripts.problem_of(scripts.unwrap(["sh", "-c", f"PORT=$(cat /p)\n{script}"], {"PORT": "8443"}))


def test_a_component_is_found_in_a_script_that_cannot_be_followed():
    script = '. /in/image; exec $BIN --controllers=*,tokencleaner "$@"'
    argv = scripts.unwrap(["sh", "-c", script, "sh", "--v=2"], {"BIN": "kube-controller-manager"})
    assert argv == ("kube-controller-manager", "--controllers=*,tokencleaner", "--v=2")


def test_every_named_key_is_found_on_the_host(tmp_path):
    (tmp_path / "scheduler.yaml").write_text('clientConnection:\n  kubeconfig: "/k/client"\n')
    (tmp_path / "client").write_text('{"users": [{"user": {"client-key": "user", "client-key-data": "eA=="}}]}')
    commands = {
        API_SERVER: "--service-account-key-file=/k/old --service-account-key-file new --client-ca-file= "
        "--tls-sni-cert-key=/k/sni,/k/sni-key:a.test,b.test --etcd-cafile=/image/ca --audit-policy-file=/k/audit",
        "kube-controller-manager": "--cluster-signing-key-file=/k/ca.key",
        "kube-scheduler": "--config=/k/scheduler.yaml",
    }
    launches = [
        (name, Launch(argv=(name, *flags.split()), directory="/k", mounts=(("/k", str(tmp_path)),)))
        for name, flags in commands.items()
    ]
    paths = key_paths.of_control_plane(LocalConnection(), launches, "")
    assert paths.kubernetes == tuple(f"{tmp_path}/{it}" for it in ("old", "new", "sni", "sni-key", "ca.key", "user"))
    assert paths.in_container == ((API_SERVER, "/image/ca"),)


def test_unknown_arguments_make_the_keys_incomplete():
    assert key_paths.of_control_plane(LocalConnection(), [(API_SERVER, Launch(problem="unread"))], "").problems


@pytest.mark.parametrize(
    ("seconds", "steady", "failed"),
    [
        ("AAA", True, False),
        ("ABC", False, False),
        ("aabbc", False, True),
        ("AaBBB", False, False),
        ("aBBBBBBB", True, False),
    ],
)
def test_a_crash_loop_is_told_from_a_slow_start(seconds, steady, failed):
    """Each letter names a start, and is a capital while its process runs."""
    watch = readiness.Watch()
    for now, letter in enumerate(seconds):
        watch.add(State(running=letter.isupper(), attempt=letter.lower()), now)
    assert (watch.steady, bool(watch.failure)) == (steady, failed)


def test_a_service_from_an_earlier_release_has_a_program():
    service = decoding.from_json(b'{"unit": "kube-apiserver.service", "active": "active", "wanted": true}', Service)
    assert (service.program, service.engine) == (API_SERVER, "")
