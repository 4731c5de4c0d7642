"""What ``./dev build`` makes, installed in clean systems without a network, and used to recover the lab."""

import json
import re
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from lab import network, rootfs, systems
from lab.programs import run
from lab.systems import System
from release import common, manpages, onefile, packages
from requorum import __version__

from .world import World, fails_to_start, lines_of

pytestmark = [pytest.mark.etcd, pytest.mark.timeout(1800), pytest.mark.slow]

STATE = "root/.local/state/requorum"
INSTALL = {"deb": ("dpkg", "--install"), "rpm": ("rpm", "--upgrade", "--nodeps")}  # rpm knows nothing of Debian's glibc
REMOVE = {"deb": ("dpkg", "--purge"), "rpm": ("rpm", "--erase")}


def build(out: Path, *words: str | Path) -> Path:
    """``./dev build``; returns its folder."""
    run([sys.executable, "-m", "release", "--out", out, *words], cwd=common.ROOT, seconds=1500)
    return out


def ready_to_recover(system: System, world: World, program: object) -> list[object]:
    """See that it runs and reads real data dirs, and wreck the lab; returns the words that recover that."""
    assert __version__ in system.run(program, "--version")
    fails_to_start(world, autostart=False)
    for name, disk in world.disks.items():
        run(["cp", "-a", "--sparse=always", disk.data_dir, system.root / name])
    assert "loss: no write lost" in system.run(program, "survey", "--verify", *world.disks)
    return [program, "recover", "-i", world.inventory, *world.yes, "-o", "json"]


def recovers(system: System, world: World, program: object) -> None:
    """The same, and do it."""
    words, began = ready_to_recover(system, world, program), time.monotonic()
    report = json.loads(system.run(*words, network=network.namespace_path(world.lab.name)))
    print(f"recovered in {time.monotonic() - began:.1f} s")
    world.whole(report)


@pytest.mark.parametrize(
    ("kind", "release"), [("deb", "bullseye"), ("deb", "bookworm"), ("deb", "trixie"), ("rpm", "bullseye")]
)
def test_a_package(world: World, kind: str, release: str, tmp_path: Path) -> None:
    """No Python is there. It is upgraded in the middle of a run, and removed without a trace but the operator's state."""
    (wheel,) = build(tmp_path / "dist", "wheel").glob("*.whl")
    packages.build_tree(wheel, tmp_path / "tree")
    for version in ("0.0.1", __version__):
        packages.pack(tmp_path / "tree", kind, version, wheel.parent)
    old, new = sorted(wheel.parent.glob(f"*.{kind}"))
    with systems.minimal_debian(
        release, ["rpm"] if kind == "rpm" else [], tmp_path / "root", [wheel.parent, world.lab.directory]
    ) as system:
        assert not (system.root / "usr/bin/python3").exists()
        began = time.monotonic()
        system.run(*INSTALL[kind], old)
        print(f"installed in {time.monotonic() - began:.1f} s")
        assert len([*system.root.glob("usr/share/*sh*/*/*requorum*")]) == 3
        assert (system.root / "usr/share/man/man1/requorum-member-replace.1.gz").exists()
        argv = system.argv(*ready_to_recover(system, world, "requorum"), network=network.namespace_path(world.lab.name))
        with subprocess.Popen(argv, stdout=subprocess.PIPE) as child:
            try:
                world.wait(
                    lambda: any("ship" in line["step"] for line in lines_of(system.root / STATE)), "it ships", 120
                )
                child.send_signal(signal.SIGSTOP)
                system.run(*INSTALL[kind], new)
                child.send_signal(signal.SIGCONT)
                report = json.loads(child.communicate(timeout=600)[0])
            finally:
                child.kill()
        world.whole(report)
        assert system.run("requorum", "runs", "-o", "jsonpath={.runs[*].state}") == "finished"
        journal = lines_of(system.root / STATE)
        system.run(*REMOVE[kind], "requorum")
        assert not [*system.root.glob("opt/*"), *(system.root / "usr").rglob("*requorum*")]
        assert lines_of(system.root / STATE) == journal


@pytest.mark.parametrize("release", ["bookworm", "trixie"])
def test_the_one_file(world: World, release: str, tmp_path: Path) -> None:
    """On Python 3.11 and 3.13; what is compiled is there for every other, too."""
    (file,) = build(tmp_path / "dist", "pyz").glob("*.pyz")
    built_for = set(re.findall(rb"msgspec/_core\.cpython-(\d+-\w+)", file.read_bytes()))
    assert len(built_for) == len(onefile.PYTHONS) * len(onefile.MACHINES)
    with systems.minimal_debian(release, ["python3"], tmp_path / "root", [file.parent, world.lab.directory]) as system:
        recovers(system, world, file)


def test_an_old_python(tmp_path: Path) -> None:
    """Every way in says one line, and ends with 2."""
    (file,) = build(tmp_path / "dist", "pyz").glob("*.pyz")
    module = ["env", f"PYTHONPATH={common.ROOT}/src", "python3", "-B", "-m"]
    with systems.minimal_debian("bullseye", ["python3"], tmp_path / "root", [file.parent, common.ROOT]) as system:
        for words in (
            [str(file)],
            [f"{common.ROOT}/dev", "rehearse"],
            [*module, "requorum"],
            [*module, "requorum.cli.main"],
        ):
            done = run(system.argv(*words), check=False)
            assert done.returncode == 2
            assert re.fullmatch(
                r"requorum needs Python 3\.11 or newer(; this is|, but found) 3\.9\.\d+; .+\n", done.stderr
            )


def test_the_image(up: Callable[..., World], tmp_path: Path) -> None:
    """podman loads and runs it; what it holds recovers the lab."""
    (archive,) = build(tmp_path / "dist", "image").glob("*.oci.tar")
    world, name = up(engine="podman"), f"localhost/requorum:{__version__}"
    shutil.copy(archive, world.hosts[0].root / "root/image.tar")
    said = world.lab.ssh(
        "node1", f"podman load -qi /root/image.tar && podman run --rm --net=host {name} --version", timeout=600
    )
    assert f"requorum, version {__version__}" in said
    run(["tar", "-xf", archive, "--one-top-level=layout"], cwd=tmp_path)
    run(["umoci", "raw", "unpack", f"--image=layout:{name}", "root"], cwd=tmp_path, seconds=600)
    recovers(System(tmp_path / "root", [world.lab.directory]), world, "requorum")


def test_the_wheel(tmp_path: Path, crashed: Path) -> None:
    """It names all that it needs."""
    (wheel,) = build(tmp_path / "dist", "wheel").glob("*.whl")
    words = ["uv", "tool", "install", "--python", sys.executable, "--constraints", "requirements.lock"]
    common.run_tool(*words, wheel, UV_TOOL_DIR=str(tmp_path / "tools"), UV_TOOL_BIN_DIR=str(tmp_path))
    assert "verdict: start as is" in common.run_tool(tmp_path / "requorum", "survey", *crashed.glob("m*/data"))


def test_twice_the_same_bytes(tmp_path: Path) -> None:
    """Everything, with its sums and their signature; nothing in the packages asks for a newer glibc than they say."""
    key, signers = tmp_path / "key", tmp_path / "signers"
    run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key])
    first, second = (build(tmp_path / name, "--key", key) for name in ("first", "second"))
    run(["diff", "-r", first, second])
    assert run(["sha256sum", "--check", "SHA256SUMS"], cwd=first).stdout.count(": OK") == 7
    signers.write_text(f"requorum {key.with_suffix('.pub').read_text()}")
    run(["sh", "-c", f"ssh-keygen -Y verify -f {signers} -I requorum -n file -s SHA256SUMS.sig <SHA256SUMS"], cwd=first)
    bom = json.loads(next(first.glob("*.cdx.json")).read_text())
    assert {"cryptography", "python", "openssl"} <= {part["name"] for part in bom["components"]}
    run(["dpkg", "-x", *first.glob("*.deb"), tmp_path / "tree"])
    wanted = run(["grep", "-rahoE", r"GLIBC_2\.[0-9]+", tmp_path / "tree/opt"]).stdout.split()
    assert max(int(name.split(".")[1]) for name in wanted) <= int(common.GLIBC.split(".")[1])
    assert not run(["grep", "-rlF", "-e", common.ROOT, "-e", rootfs.cache(), tmp_path / "tree/opt"], check=False).stdout


def test_the_man_pages() -> None:
    """groff has nothing to say against any."""
    rootfs.install_programs({"groff": "groff-base"})
    shown = {}
    for name, text in manpages.pages():
        done = subprocess.run(
            ["groff", "-man", "-ww", "-Tascii", "-P-cbou"], input=text, capture_output=True, text=True, check=True
        )
        assert not done.stderr, name
        shown[name] = done.stdout
    assert "--powered-off NAME" in shown["requorum-member-replace.1"]
    assert "stopped partway" in shown["requorum-exit-codes.7"]
