"""Kubespray's own roles, played against a lab's hosts: etcd with etcd-events, and kubelet.

Kubespray is cloned once into the user's cache, with the Ansible that it asks for. Its roles for packages, the container engine
and the control plane need the internet or a kernel of their own, and are not played: the hosts come with containerd, and the lab
calls kubeadm itself.
"""

import hashlib
import json
import os
import shutil
import sys
import tarfile
from collections.abc import Sequence
from pathlib import Path

from lab import kubeadm, network, podimages
from lab.options import Options
from lab.programs import LabError, run
from lab.rootfs import BUILD_SECONDS, kept, workplace

TAGS = {"v2.31.0": "3.6.16", "v2.28.1": "3.5.30"}
"""Those that were tried, each with an etcd of the minor version that it installs."""
KNOWN_KUBERNETES = {"v2.28.1": "1.32.8"}
"""What a tag is told that is older than the lab's Kubernetes: its tables fail on a version that they lack."""
REPOSITORY = "https://github.com/kubernetes-sigs/kubespray"
"""``REQUORUM_KUBESPRAY_REPOSITORY`` names another, such as a clone on this machine."""
PACKAGES = ("openssl", "ca-certificates", "rsync")
"""What the roles call on the hosts."""
RELEASES = "/var/cache/releases"
"""Where etcd lies on the hosts, as if it had been downloaded: Kubespray's own place is in /tmp, which Debian empties at boot."""
ETCD = ("cluster.yml", "--tags", "etcd", "--skip-tags", "preinstall")
"""What an operator types to play the etcd role."""


def checkout(tag: str) -> Path:
    """The tree of a tag, with its Ansible in ``.venv``; fetches both if they are not there yet."""
    return kept(f"kubespray-{tag}", (tag,), lambda folder: _fetch(tag, folder))


def _fetch(tag: str, folder: Path) -> None:
    print(f"fetching Kubespray {tag} and its Ansible into {folder}, once", file=sys.stderr)
    repository = os.environ.get("REQUORUM_KUBESPRAY_REPOSITORY", REPOSITORY)
    with workplace(folder) as work:
        tree = work / "tree"
        try:
            run(["git", "clone", "--quiet", "--depth=1", f"--branch={tag}", repository, tree], seconds=BUILD_SECONDS)
        except LabError as err:
            raise LabError(str(err), "REQUORUM_KUBESPRAY_REPOSITORY may name a clone on this machine") from err
        run([sys.executable, "-m", "venv", tree / ".venv"], seconds=BUILD_SECONDS)
        install = ["-m", "pip", "install", "--no-compile", "-r", "requirements.txt"]
        run([tree / ".venv/bin/python", *install], cwd=tree, seconds=BUILD_SECONDS)
        tree.rename(folder)


def write(layer: Path, inventory: Path, options: Options) -> None:
    """Write etcd's release into the layer that all hosts share, and the variables of the roles into the inventory."""
    version = podimages.etcd_version(options)
    unpacked = shutil.copytree(options.etcd_dir, layer / RELEASES.lstrip("/") / f"etcd-v{version}-linux-amd64")
    archive = unpacked.with_name(f"etcd-{version}-linux-amd64.tar.gz")
    with tarfile.open(archive, "w:gz", compresslevel=0) as tar:
        tar.add(unpacked, unpacked.name)
    variables = {
        "etcd_version": version,
        "etcd_binary_checksum": f"sha256:{hashlib.sha256(archive.read_bytes()).hexdigest()}",
        "etcd_retries": 2,
        "local_release_dir": RELEASES,
        "kube_version": KNOWN_KUBERNETES.get(options.kubespray, options.kubernetes),
        "kubelet_cgroup_driver": "cgroupfs",
        "kubelet_swap_behavior": "NoSwap",
        "kubelet_fail_swap_on": False,
        "kubelet_protect_kernel_defaults": False,
        "kubelet_shutdown_grace_period": "0s",
        "kubelet_shutdown_grace_period_critical_pods": "0s",
        "kubelet_config_extra_args_cgroupfs": kubeadm.IN_A_CONTAINER,
    }
    (inventory / "group_vars/all/lab.yml").write_text(json.dumps(variables, indent=1) + "\n")


def installation(tag: str) -> str:
    """A playbook: of what ``cluster.yml`` does up to kubelet, all that can be done here."""
    tree = checkout(tag)

    def tasks_of(role: str, tasks: str = "main") -> dict[str, object]:
        return {"import_role": {"name": role, "tasks_from": tasks}}

    def everywhere(*tasks: object) -> dict[str, object]:
        return {"hosts": "etcd", "roles": ["kubespray_defaults"], "tasks": tasks}

    both = {"etcd_cluster_setup": True, "etcd_events_cluster_setup": True}
    plays = [
        everywhere(
            tasks_of("network_facts"),
            tasks_of("kubernetes/preinstall", "0050-create_directories"),
        ),
        {"import_playbook": str(tree / "playbooks/install_etcd.yml"), "vars": both},
        everywhere(tasks_of("kubernetes/node", "facts"), tasks_of("kubernetes/node", "kubelet")),
    ]
    return json.dumps(plays, indent=1) + "\n"


def play(lab: str, inventory: Path, tag: str, words: Sequence[str | Path], task_seconds: int) -> str:
    """``ansible-playbook`` in Kubespray's folder, on the operator's side; returns what it printed, raises LabError."""
    tree, scratch = checkout(tag), inventory.with_name("ansible")
    argv = [tree / ".venv/bin/python", "-m", "ansible", "playbook", "-i", inventory / "hosts.yaml", *words]
    argv.append("--skip-tags=download")
    env = {
        **os.environ,
        "LC_ALL": "C.UTF-8",
        "ANSIBLE_TASK_TIMEOUT": str(task_seconds),
        "ANSIBLE_LOG_PATH": f"{scratch}.log",
        "ANSIBLE_HOME": str(scratch),
        "ANSIBLE_CACHE_PLUGIN_CONNECTION": str(scratch / "facts"),
        "ANSIBLE_SSH_CONTROL_PATH_DIR": str(scratch),
        "ANSIBLE_SSH_ARGS": "-o ControlMaster=auto -o ControlPersist=5s",  # Kubespray's would outlive the lab
    }
    done = run(network.enter(lab, argv), check=False, seconds=BUILD_SECONDS, env=env, cwd=tree)
    if done.returncode:
        raise LabError(f"Kubespray failed:\n{done.stdout.partition('PLAY RECAP')[0][-4000:]}{done.stderr[-1000:]}")
    return done.stdout
