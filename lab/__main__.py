"""The lab's command line."""

import functools
import os
import shlex
import shutil
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import click

from lab import containerd, crictl, etcds, kubernetes, load, network, promtool, python38, roles, rootfs, walreaders
from lab.lab import Lab
from lab.options import Options
from lab.programs import LabError
from requorum.errors import RequorumError

SHOWN = 20
"""So many lines of what an audit finds wrong are printed."""


def named(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the option that says which lab is meant."""
    return click.option("--name", default="lab", show_default=True, help="Which lab.")(command)


def passes_on(command: Callable[..., Any]) -> Callable[..., Any]:
    """Load the lab by its name, and pass it instead."""

    @named
    @functools.wraps(command)
    def loaded(name: str, **rest: Any) -> Any:
        return command(Lab.load(name), **rest)

    return loaded


@click.group(context_settings={"help_option_names": ["-h", "--help"]})
def main() -> None:
    """Real hosts on this machine, with external etcd as Kubespray installs it."""


@main.command()
@named
@click.option("--hosts", type=click.Choice(["1", "3", "5"]), default="3", show_default=True)
@click.option("--user", type=click.Choice(["root", "etcd"]), default="root", show_default=True, help="Who runs etcd.")
@click.option("--wal-dir", default="", metavar="DIR", help="Keep the WAL there (ETCD_WAL_DIR).")
@click.option("--data-mount", is_flag=True, help="Make /var/lib/etcd a file system of its own.")
@click.option("--jump", is_flag=True, help="Let admin in alone, through a jump host, with sudo.")
@click.option("--no-python", multiple=True, metavar="HOST", help="This host has no Python; may be given again.")
@click.option("--minimal-python", multiple=True, metavar="HOST", help="This host has only python3-minimal; likewise.")
@click.option("--events", is_flag=True, help="Add a second cluster, etcd-events.")
@click.option("--kubeadm", is_flag=True, help="etcd and the control plane as static pods, as kubeadm makes them.")
@click.option(
    "--version",
    "kubernetes_version",
    type=click.Choice(kubernetes.VERSIONS),
    help=f"Of Kubernetes. Default: {kubernetes.VERSION}, or {kubernetes.RECENT} with Kubespray or etcd 3.6 and later.",
)
@click.option(
    "--kubespray",
    is_flag=False,
    flag_value=next(iter(roles.TAGS)),
    metavar="[TAG]",
    help=f"Have Kubespray's own roles install etcd, etcd-events and kubelet; tried: {', '.join(roles.TAGS)}.",
)
@click.option("--control-host", is_flag=True, help="Add a host with the control plane, made by kubeadm, and no etcd.")
@click.option("--crictl", is_flag=True, help="Put crictl on hosts with a kubelet.")
@click.option("--engine", type=click.Choice(["podman", "docker"]), help="etcd in a container that its unit starts.")
@click.option("--no-etcdutl", is_flag=True, help="With --kubeadm: an image of etcd that has no etcdutl.")
@click.option("--snapshot-count", type=int, default=100_000, show_default=True)
@click.option("--quota", type=int, default=2_147_483_648, show_default=True, help="Of the database, in bytes.")
@click.option("--etcd-dir", default="", metavar="DIR", help="Where etcd, etcdctl and etcdutl are.")
def up(
    name: str, hosts: str, kubernetes_version: str | None, engine: str | None, kubespray: str | None, **options: Any
) -> None:
    """Make the hosts and start etcd on them."""
    began = time.monotonic()
    if kubespray in roles.TAGS and not options["etcd_dir"]:
        options["etcd_dir"] = str(etcds.folder_of(roles.TAGS[kubespray]))
    options |= {"kubernetes": kubernetes_version or "", "engine": engine or "", "kubespray": kubespray or ""}
    lab = Lab.up(name, hosts=int(hosts), **options)
    click.echo(f"up in {time.monotonic() - began:.1f} s; every member is healthy", err=True)
    _tell(lab)


@main.command()
@click.option("--all", "everything", is_flag=True, help="Everything that the soak needs as well.")
def prepare(everything: bool) -> None:
    """Download or build, once, what the integration tests need: etcd versions, root file systems and Kubernetes."""
    for version in etcds.VERSIONS if everything else etcds.IN_CI:
        etcds.folder_of(version)
    paired = str(etcds.folder_of(kubernetes.ETCD[kubernetes.VERSION]))
    labs = [Options(), Options(engine="podman"), Options(kubeadm=True, etcd_dir=paired)]
    if everything:
        labs += [Options(engine="docker"), Options(clocks=True), Options(kubeadm=True, kubernetes=kubernetes.NEWEST)]
    if os.geteuid() == 0:
        for wanted in labs:
            Lab.prepare(wanted.checked())
        rootfs.install_programs(rootfs.FOR_TESTS)
    promtool.fetched()
    python38.fetched()
    if everything:
        for minor in walreaders.MODULES:
            walreaders.program_of(minor)
        python38.pypy()
        crictl.built()
        containerd.built()
        for tag in roles.TAGS:
            roles.checkout(tag)


@main.command()
@named
def down(name: str) -> None:
    """End and remove everything of the lab."""
    Lab.remove(name)


@main.command()
@passes_on
@click.argument("hosts", nargs=-1)
def cut(lab: Lab, hosts: tuple[str, ...]) -> None:
    """Cut the power of HOSTS, or of all hosts of etcd, at once."""
    lab.cut(*hosts)


@main.command()
@passes_on
@click.argument("hosts", nargs=-1)
def boot(lab: Lab, hosts: tuple[str, ...]) -> None:
    """Switch HOSTS on, or all that are off."""
    lab.boot(*hosts)


@main.command()
@passes_on
@click.argument("host")
def block(lab: Lab, host: str) -> None:
    """Drop packets to HOST's ssh port, until it is unblocked or boots."""
    lab.block(host)


@main.command()
@passes_on
@click.argument("host")
def unblock(lab: Lab, host: str) -> None:
    """Let packets to HOST's ssh port pass again."""
    lab.unblock(host)


@main.command()
@passes_on
def status(lab: Lab) -> None:
    """Say which hosts run and which members are healthy."""
    healthy = lab.healthy() if network.path_of(lab.name).exists() else {}
    for host in lab.machines:
        power = f"on (init is {host.pid})" if host.pid else "off"
        etcd = "" if not host.etcd_name else "healthy" if healthy.get(host.name) else "not healthy"
        click.echo(f"{host.name:6} {host.address:12} {power:20} {etcd:12} {host.root}".rstrip())


@main.command()
@passes_on
def env(lab: Lab) -> None:
    """Print what to type to use the lab."""
    _tell(lab)


@main.command(context_settings={"ignore_unknown_options": True, "allow_interspersed_args": False})
@passes_on
@click.argument("host")
@click.argument("command", nargs=-1, type=click.UNPROCESSED)
def ssh(lab: Lab, host: str, command: tuple[str, ...]) -> None:
    """Log in to HOST, or run COMMAND there."""
    _become(lab, ["ssh", "-F", lab.ssh_config, host, *([shlex.join(command)] if len(command) > 1 else command)])


@main.command(context_settings={"ignore_unknown_options": True, "allow_interspersed_args": False})
@passes_on
@click.argument("command", nargs=-1, type=click.UNPROCESSED, required=True)
def run(lab: Lab, command: tuple[str, ...]) -> None:
    """Run COMMAND on the operator's side of the bridge."""
    beside = Path(sys.executable).parent
    program = shutil.which(command[0], path=f"{beside}{os.pathsep}{os.environ.get('PATH', os.defpath)}")
    _become(lab, [program or command[0], *command[1:]])


@main.command("load")
@passes_on
@click.option("--seconds", type=float, default=10.0, show_default=True)
@click.option("--writers", type=int, default=8, show_default=True)
@click.option("--seed", type=int, default=1, show_default=True)
@click.option(
    "--patience", type=int, default=3, show_default=True, help="Requests without an answer until it gives up."
)
@click.option("--out", type=click.Path(path_type=Path, dir_okay=False), required=True, help="JSON lines, appended.")
def write(lab: Lab, seconds: float, writers: int, seed: int, patience: int, out: Path) -> None:
    """Write to all members, and keep what was acknowledged."""
    _be_inside(lab)
    count = load.write(lab, out, count=writers, seconds=seconds, seed=seed, patience=patience)
    click.echo(f"{count} writes acknowledged", err=True)


@main.command()
@passes_on
@click.option(
    "--operations", type=click.Path(path_type=Path, exists=True, dir_okay=False), required=True, multiple=True
)
@click.option("--host", "hosts", multiple=True, metavar="HOST", help="Look there alone; may be given again.")
@click.option("-o", "--output", type=click.Choice(["text", "json"]), default="text", show_default=True)
def audit(lab: Lab, operations: tuple[Path, ...], hosts: tuple[str, ...], output: str) -> None:
    """Look for every acknowledged write on every member; exit code 1 when one is lost or anything is wrong."""
    _be_inside(lab)
    audited = load.audit(lab, load.read(operations), hosts)
    if output == "json":
        click.echo(load.document(audited))
    else:
        click.echo(
            f"acknowledged {audited.acknowledged}, lost {len(audited.lost)}, wrong {len(audited.wrong)}, "
            f"unanswered but there {audited.surfaced}"
        )
        for text in audited.wrong[:SHOWN]:
            click.echo(f"  {text}")
        if len(audited.wrong) > SHOWN:
            click.echo(f"  … and {len(audited.wrong) - SHOWN} more (-o json lists all)")
    sys.exit(1 if audited.lost or audited.wrong else 0)


@main.command(context_settings={"ignore_unknown_options": True, "allow_interspersed_args": False})
@passes_on
@click.argument("words", nargs=-1, type=click.UNPROCESSED)
def kubectl(lab: Lab, words: tuple[str, ...]) -> None:
    """Ask the cluster that kubeadm made."""
    _become(lab, lab.kubectl_words(*words))


def _be_inside(lab: Lab) -> None:
    """Go on on the operator's side of the bridge."""
    if not network.inside(lab.name):
        _become(lab, [sys.executable, "-m", "lab", *sys.argv[1:]])


def _become(lab: Lab, argv: list[str | Path]) -> None:
    words = network.enter(lab.name, argv)
    sys.stdout.flush()
    os.execvp(words[0], words)  # noqa: S606 - a list of words, no shell


def _tell(lab: Lab) -> None:
    name = "" if lab.name == "lab" else f" --name {lab.name}"
    inventory = shlex.quote(str(lab.inventory / "hosts.yaml"))
    click.echo(f"export ANSIBLE_INVENTORY={inventory}")
    click.echo(f"./dev lab run{name} requorum survey           # requorum on the operator's side of the bridge")
    click.echo(f"./dev lab ssh{name} node1                     # a host")
    click.echo(f"./dev lab run{name} bash                      # a shell on the operator's side")
    click.echo(f"# ssh -F {lab.ssh_config}; certificates {lab.pki}; the disks of the hosts, also when they are off:")
    for host in lab.machines:
        click.echo(f"#   {host.name}: {host.root}")


if __name__ == "__main__":
    try:
        main(prog_name="python -m lab")
    except (LabError, RequorumError) as err:
        print(f"error: {err}", *([f"hint: {err.hint}"] if err.hint else []), sep="\n", file=sys.stderr)
        sys.exit(1)
