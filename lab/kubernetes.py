"""Kubernetes binaries in the user's cache: downloaded from conda-forge, or built where it lacks the version."""

import json
import re
import shutil
import sys
from pathlib import Path

from lab import conda, golang
from lab.programs import run
from lab.rootfs import BUILD_SECONDS, kept, workplace

VERSION = "1.31.4"
"""The default, and the one in CI: with etcd 3.5.19, it is what the manual procedure was written for."""
RECENT = "1.34.3"
"""The last minor version whose kubelet accepts cgroup v1 by default."""
NEWEST = "1.37.2"
"""Its hosts have containerd 2."""
DOWNLOADED = (VERSION, RECENT)
ETCD = {VERSION: "3.5.19", RECENT: "3.6.16", "1.34.4": "3.6.16", NEWEST: "3.7.3"}
"""For each version that the lab knows, an etcd of the minor version that its kubeadm installs."""
VERSIONS = tuple(ETCD)
PROGRAMS = ("kubelet", "kubeadm", "kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubectl")
MODULE = "k8s.io/kubernetes"
STAGED = re.compile(r"^\s*(k8s\.io/\S+) v0\.0\.0$", re.MULTILINE)
"""Modules that Kubernetes keeps beside itself: its go.mod names them at no version, and no other module may do without one."""
SECONDS = 2 * BUILD_SECONDS


def binaries(version: str = VERSION) -> Path:
    """Return the directory with a version's binaries, and fetch them first if needed. Safe to call concurrently."""
    fetch = _download if version in DOWNLOADED else _build
    return kept(f"kubernetes-{version}", (version, *PROGRAMS), lambda folder: fetch(version, folder))


def _download(version: str, folder: Path) -> None:
    print(f"downloading Kubernetes {version} into {folder}", file=sys.stderr)
    with workplace(folder) as work:
        conda.install(
            work / "prefix", [f"kubernetes-{part}={version}" for part in ("server", "node", "client")], "--no-deps"
        )
        (work / "programs").mkdir()
        for program in PROGRAMS:
            (work / "prefix/bin" / program).rename(work / "programs" / program)
        (work / "programs").rename(folder)


def _build(version: str, folder: Path) -> None:
    """Build beside ``folder`` and rename; whoever calls holds the lock."""
    print(f"building kubeadm {version} and what it starts in {folder}, once; that takes long", file=sys.stderr)
    with workplace(folder) as work:
        go, env = golang.environment(work)
        env = {**env, "GOFLAGS": "-mod=mod -buildvcs=false"}
        module, programs = work / "module", work / "programs"
        module.mkdir()
        programs.mkdir()
        fetched = run([go, "mod", "download", "-json", f"{MODULE}@v{version}"], seconds=SECONDS, env=env)
        wanted = Path(json.loads(fetched.stdout)["GoMod"]).read_text()
        line = re.search(r"^go \S+$", wanted, re.MULTILINE)
        staged = version.replace("1.", "0.", 1)
        (module / "go.mod").write_text(
            f"module requorum.invalid/kubernetes\n\n{line[0] if line else 'go 1.24.0'}\n\nrequire {MODULE} v{version}\n\n"
            + "".join(f"replace {name} => {name} v{staged}\n" for name in sorted(set(STAGED.findall(wanted))))
        )
        for program in PROGRAMS:  # one after another: the linker of each wants gigabytes
            words = ["build", "-trimpath", "-ldflags", _stamped(version), "-o", str(programs / program)]
            run([go, "-C", module, *words, f"{MODULE}/cmd/{program}"], seconds=SECONDS, env=env)
        programs.rename(folder)
        run([go, "clean", "-modcache"], env=env, check=False, seconds=SECONDS)  # its files are read-only
        shutil.rmtree(work / "build-cache", ignore_errors=True)


def _stamped(version: str) -> str:
    """The linker's flags: no symbols, and the version that the programs tell and kubeadm compares."""
    major, minor, _ = version.split(".")
    told = {
        "gitVersion": f"v{version}",
        "gitMajor": major,
        "gitMinor": minor,
        "gitCommit": "0" * 40,
        "gitTreeState": "clean",
        "buildDate": "2026-01-01T00:00:00Z",
    }
    packages = ("k8s.io/component-base/version", "k8s.io/client-go/pkg/version")
    return " ".join(
        ["-s", "-w", *(f"-X {package}.{name}={value}" for package in packages for name, value in told.items())]
    )
