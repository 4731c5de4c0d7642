"""Health probes and logins on real etcd, from hosts with an unusual Python or none."""

import json
import shlex
from dataclasses import replace

import pytest

from lab.programs import run
from lab.tools import conda
from requorum import operations
from requorum.etcd.mvcc import users
from requorum.hosts.credentials import Credentials
from requorum.hosts.shell.connection import Shell
from requorum.hosts.system import net
from requorum.operations.credentials import EtcdAuth, resolve
from requorum.survey.member import health, shell_fallback
from requorum.survey.member.endpoint import Denied
from tests.hosts.test_agent import Agent
from tests.hosts.test_hosts import open_local_session

from .secured import MARK, PASSWORD, Secured
from .test_authentication import VERSIONS, make

pytestmark = [pytest.mark.etcd, pytest.mark.slow]

__all__ = ["make"]


def endpoints(live):
    with operations.hosts.open_cluster(operations.hosts.HostSelection(inventory_path=live.inventory)) as access:
        return operations.check.serving_clients(access, operations.survey.survey_hosts(access, in_full=False))


def test_python_313_accepts_a_ca_without_key_usage(make, tmp_path):
    config = endpoints(make(size=1, prepare=Secured.use_tls, enable=False))[0].config
    default = "import ssl, sys, urllib.request as r; "
    default += "r.urlopen(sys.argv[1], context=ssl.create_default_context(cafile=sys.argv[2]))"
    assert (
        "key usage"
        in run([conda.python("3.13"), "-c", default, config.endpoint, config.ca], check=False, env={}).stderr
    )
    agent = Agent(tmp_path, conda.python("3.13"))
    try:
        assert agent.hello["hello"][:2] == [3, 13]
        assert agent.call(net.probe_health, config.endpoint, config.ca, config.cert, config.key) is True
        assert health.read_metrics(agent, config).is_leader
        assert "CERTIFICATE_VERIFY_FAILED" in health.read_metrics(agent, replace(config, ca="")).unknown
    finally:
        agent.end()


def test_health_and_leader_are_probed_with_a_separate_http_port(requorum, make):
    live = make(prepare=Secured.move_http, enable=False)
    members = endpoints(live)
    first = members[0]
    assert health.check(first.host, first.config, lambda: first.binaries).serving
    failed = health.check(first.host, first.config, lambda: replace(first.binaries, etcdctl="/missing"))
    assert (failed.serving, "/health" in failed.reason, "/missing" in failed.reason) == (False, True, True)
    leader = next(
        member for member in members if health.is_leader(member.host, member.config, lambda: first.binaries) is True
    )
    leader.text(["move-leader", f"{first.json(['endpoint', 'status'])[0]['Status']['header']['member_id']:x}"])
    requorum(*live.command("shutdown"), code=0)
    lines = map(json.loads, requorum.journal().splitlines())
    assert ["m2", "m3", "m1"] in [(line.get("result") or {}).get("done") for line in lines]


def test_logins_on_a_host_without_python(make):
    live, commands = make(size=1, prepare=Secured.use_tls), []

    def recording(script, words):
        commands.append(shlex.join([script, *words]))
        return open_local_session(script, words)

    host = Shell("m1", recording)
    member = replace(endpoints(live)[0], host=host)
    assert health.check(host, member.config, lambda: member.binaries).serving
    with pytest.raises(Denied):
        member.text(["role", "list"])
    cert, key = map(str, live.certificate("root"))
    sent = replace(resolve(EtcdAuth(cert=cert, key=key), {}), cert="/elsewhere", key="/elsewhere")
    for host.credentials in (Credentials(user="root", password=PASSWORD), Credentials(cert=cert, key=key), sent):
        assert member.text(["role", "list"]).split() == ["app", "root"]
    assert not [command for command in commands if MARK in command or "PRIVATE KEY" in command]
    for number in range(20):  # enough for the bucket to need pages of its own
        live.ctl("user", "add", f"{number:0>900}:x")
    live.kill()
    assert shell_fallback.read_user(host, str(live.db), "root") == users.read_user(str(live.db), "root") is not None


@VERSIONS
def test_a_read_is_denied_only_with_a_quorum(make, version):
    """The health probe and the workbench rely on this order of etcd's checks."""
    live = make(version, 2)
    member = endpoints(live)[0]
    assert not health.read_fault(member)
    live.running[1].kill()
    live.running[1].wait()
    assert health.read_fault(member)
