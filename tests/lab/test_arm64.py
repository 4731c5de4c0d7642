"""Survey and recover members whose etcd and Python are arm64 programs under qemu-user, from an x86-64 machine."""

import json
import subprocess
import sys

import pytest

from lab.machines import arm64, network
from lab.programs import run
from lab.tools import etcds
from release import packages

from .test_packages import build
from .world import break_all_members

pytestmark = [pytest.mark.etcd, pytest.mark.timeout(1800), pytest.mark.slow]

ALL = ("node1", "node2", "node3")
REPORT_CRC = """
import random, sys
sys.path.insert(0, sys.argv[1])
from requorum.etcd import checksum as c
rng = random.Random(1)
cases = [(rng.randbytes(size), rng.getrandbits(32)) for size in (*range(70), 1023, 4096, 100_003)]
print(c.cpu_of_this_python(), c.crc32c.__qualname__, all(c.crc32c(*case) == c.crc32c_python(*case) for case in cases))
"""


@pytest.fixture(scope="module")
def dist(tmp_path_factory):
    """A directory with the .pyz, and with the ``tree`` of files that the deb, rpm and image share."""
    out = build(tmp_path_factory.mktemp("dist"), "pyz")
    packages.build_tree(next(out.glob("*.whl")), out / "tree")
    return out


def start_lab(up, hosts):
    world = up(arm64=hosts, etcd_dir=str(etcds.directory_for(etcds.STABLE)))
    for host in hosts:
        assert world.lab.ssh(host, "python3 -c 'import platform; print(platform.machine())'") == "aarch64\n"
        assert "linux/arm64" in world.lab.ssh(host, "etcd --version")
    return world


def test_installation_from_a_clone_warns_and_recovers(up):
    """One member is x86-64, so the checksums of both implementations are compared."""
    world = start_lab(up, ("node1", "node2"))
    ready = world.end(world.start("check", "--ready", "-o", "json"), codes=(3,))
    slow = [finding for finding in ready.answer["findings"] if finding["code"] == "slow-crc"]
    assert [(finding["subject"], finding["level"]) for finding in slow] == [("node1", "warning"), ("node2", "warning")]
    break_all_members(world)
    survey = world.requorum("survey", "--verify", "-o", "json")
    warned = [line.split(": ")[1] for line in survey.err.splitlines() if "no CRC library for aarch64" in line]
    assert sorted(warned) == ["node1", "node2"]
    report = world.recover()
    assert (report["verdict"], report["predicted_lost_max"]) == ("rebuild", 0)
    world.assert_recovered(report)


@pytest.mark.parametrize("package", ["pyz", "tree"])
def test_package_recovers_with_a_fast_crc(up, dist, package, tmp_path):
    world = start_lab(up, ALL)
    pyz = [sys.executable, *dist.glob("*.pyz")]
    program = pyz if package == "pyz" else [packages.python_in(dist / "tree"), "-I", "-B", "-m", "requorum"]

    def requorum(*args):
        argv = network.enter(world.lab.name, [*program, *args, "-i", world.inventory, "-o", "json"])
        return run(argv, env={**world.env, "SHIV_ROOT": str(tmp_path / "shiv")}, seconds=900, check=False)

    ready = requorum("check", "--ready")
    assert (ready.returncode, json.loads(ready.stdout)["findings"]) == (0, [])
    break_all_members(world)
    ended = requorum("recover", *world.yes)
    assert ended.returncode == 0, ended.stderr
    report = json.loads(ended.stdout)
    assert (report["verdict"], report["predicted_lost_max"]) == ("rebuild", 0)
    world.assert_recovered(report)


@pytest.mark.parametrize(
    ("release", "function"),
    [("trixie", "crc32c"), ("bookworm", "_from_ctypes.<locals>.fast")],
)
def test_packaged_library_computes_the_right_crc(dist, release, function, tmp_path):
    """Debian 13 has the Python version that the library was built for. Debian 12 loads it through ctypes."""
    program = "import sys; from requorum.hosts.rpc import bundle; sys.stdout.buffer.write(bundle.archive_bytes())"
    with (tmp_path / "sent.zip").open("wb") as sent:
        subprocess.run([packages.python_in(dist / "tree"), "-IBc", program], stdout=sent, check=True, timeout=120)
    python = arm64.command(arm64.qemu(), arm64.system(release), "python3")
    assert run([*python, "-I", "-c", REPORT_CRC, tmp_path / "sent.zip"]).stdout.split() == ["aarch64", function, "True"]
