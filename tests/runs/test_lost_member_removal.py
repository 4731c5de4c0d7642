"""A member that the operator declares lost is removed only if nothing responds at its peer URL."""

import json
import shlex
import socket
from dataclasses import replace

import pytest

from requorum.base.errors import Refused
from requorum.deployments.staticpod.values import StaticPodDeployment
from requorum.hosts.connection import Connections
from requorum.hosts.ssh.address import HERE
from requorum.plans.choices import Exclusions
from requorum.plans.replace import replace_plan
from requorum.runs.state import journal
from requorum.runs.steps.replace import remove_member
from requorum.runs.support.context import Context
from requorum.verdict.decide import decide
from tests.helpers.evidence import TOOLS, alive, peers, sound, survey


@pytest.fixture
def peer_port():
    """The lost member's peer port; it refuses connections until the test listens on it."""
    with socket.socket() as port:
        port.bind(("127.0.0.1", 0))
        yield port


@pytest.fixture
def removed(tmp_path):
    """The file in which the stand-in etcdctl records the ids that it removes."""
    (tmp_path / "removed").touch()
    return tmp_path / "removed"


@pytest.fixture
def context(tmp_path, monkeypatch, peer_port, removed):
    """A run that removes m3 from a kubeadm cluster."""
    monkeypatch.setenv("REQUORUM_STATE_DIR", str(tmp_path / "state"))
    url = f"http://127.0.0.1:{peer_port.getsockname()[1]}"
    listing = json.dumps({"members": [{"ID": 3, "name": "m3", "peerURLs": [url]}]})
    etcdctl = tmp_path / "etcdctl"
    etcdctl.write_text(
        f'#!/bin/sh\ncase "$*" in *"member remove"*) echo "$*" | sed "s/.* //" >> {shlex.quote(str(removed))};; esac\n'
        f"echo {shlex.quote(listing)}\n"
    )
    etcdctl.chmod(0o755)
    pod = StaticPodDeployment(image="etcd:3.5.30-0")
    surveyed = survey(
        *(replace(sound(n), live=replace(alive(n), members=peers(1, 2, 3)), deployment=pod) for n in (1, 2))
    )
    plan = replace_plan(
        surveyed, decide(surveyed), "m3", run="r1", bin_dir="/opt", exclusions=Exclusions(powered_off=("m3",))
    )
    tools = replace(TOOLS, etcdctl=str(etcdctl))
    members = tuple(
        replace(member, tools=tools, config=replace(member.config, endpoint=url)) for member in plan.members
    )
    with Connections({member.host: HERE for member in members}) as connections:
        yield Context(journal=journal.create(replace(plan, members=members)), connections=connections, ask=bool)


def test_member_that_responds_is_not_removed(context, peer_port, removed):
    peer_port.listen()
    with pytest.raises(Refused) as caught:
        remove_member.do(context, None)
    assert caught.value.code == "member-running"
    assert removed.read_text() == ""


def test_unreachable_member_is_removed(context, removed):
    remove_member.do(context, None)
    assert removed.read_text().split() == ["3"]
