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
import yaml

from lab import load
from lab.field import draw, layers
from lab.field.installers import LAYOUTS
from lab.field.layout import PASSWORD
from lab.field.site import Site
from lab.lab import Lab
from lab.machines import network, rootfs
from lab.options import Options
from lab.programs import LabError
from lab.setups import management, releases, roles
from lab.setups import workloads as lab_workloads
from lab.tools import containerd, crictl, etcds, kubernetes, promtool, python38, walreaders
from requorum.base.errors import RequorumError

MAX_VIOLATIONS_SHOWN = 20
"""The maximum number of audit violations to print."""


def name_option(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the ``--name`` option, which selects the lab."""
    return click.option("--name", default="lab", show_default=True, help="Name of the lab.")(command)


def pass_lab(command: Callable[..., Any]) -> Callable[..., Any]:
    """Decorate a command so that it receives the Lab that ``--name`` selects."""

    @name_option
    @functools.wraps(command)
    def loaded(name: str, **kwargs: Any) -> Any:
        return command(Lab.load(name), **kwargs)

    return loaded


@click.group(context_settings={"help_option_names": ["-h", "--help"]})
def main() -> None:
    """Manage lab hosts on this machine. By default, they run external etcd as Kubespray installs it."""


@main.command()
@name_option
@click.option("--hosts", type=click.Choice(["1", "3", "5"]), default="3", show_default=True)
@click.option(
    "--user", type=click.Choice(["root", "etcd"]), default="root", show_default=True, help="User that runs etcd."
)
@click.option("--wal-dir", default="", metavar="DIR", help="Store the WAL in DIR (ETCD_WAL_DIR).")
@click.option("--data-mount", is_flag=True, help="Mount /var/lib/etcd as a separate file system.")
@click.option("--jump", is_flag=True, help="Allow ssh only through a jump host, as the user admin with sudo.")
@click.option("--no-python", multiple=True, metavar="HOST", help="Remove Python from HOST. Repeatable.")
@click.option("--minimal-python", multiple=True, metavar="HOST", help="Leave only python3-minimal on HOST. Repeatable.")
@click.option("--arm64", multiple=True, metavar="HOST", help="Emulate arm64 for HOST's Python and etcd. Repeatable.")
@click.option("--events", is_flag=True, help="Add a second cluster, etcd-events.")
@click.option("--kubeadm", is_flag=True, help="Use kubeadm to run etcd and the control plane as static pods.")
@click.option("--management", is_flag=True, help="With --kubeadm, prepare the hosts for `./dev lab manage`.")
@click.option(
    "--version",
    "kubernetes_version",
    type=click.Choice(kubernetes.VERSIONS),
    help=f"Kubernetes version. Default: {kubernetes.VERSION}, or {kubernetes.RECENT} with Kubespray or etcd 3.6 "
    "and later.",
)
@click.option(
    "--kubespray",
    is_flag=False,
    flag_value=next(iter(roles.TAGS)),
    metavar="[TAG]",
    help=f"Install etcd, etcd-events and kubelet with Kubespray's roles. Tested tags: {', '.join(roles.TAGS)}.",
)
@click.option("--control-host", is_flag=True, help="Add a kubeadm control-plane host that does not run etcd.")
@click.option("--crictl", is_flag=True, help="Install crictl on hosts with a kubelet.")
@click.option("--engine", type=click.Choice(["podman", "docker"]), help="Run etcd in a container started by systemd.")
@click.option("--no-etcdutl", is_flag=True, help="With --kubeadm, leave etcdutl out of the etcd image.")
@click.option("--snapshot-count", type=int, default=100_000, show_default=True)
@click.option("--quota", type=int, default=2_147_483_648, show_default=True, help="etcd backend quota in bytes.")
@click.option("--etcd-dir", default="", metavar="DIR", help="Directory that contains etcd, etcdctl and etcdutl.")
@click.option("--bare", is_flag=True, help="Start the hosts without etcd, to install it by hand.")
@click.option(
    "--layout",
    metavar="NAME|SEED",
    help=f"Install etcd as in a case of the field campaign, or as one of these does: {', '.join(LAYOUTS)}.",
)
def up(
    name: str,
    layout: str | None,
    hosts: str,
    kubernetes_version: str | None,
    engine: str | None,
    kubespray: str | None,
    **options: Any,
) -> None:
    """Create the hosts and start etcd on them."""
    started = time.monotonic()
    if kubespray in roles.TAGS and not options["etcd_dir"]:
        options["etcd_dir"] = str(etcds.directory_for(roles.TAGS[kubespray]))
    options |= {"kubernetes": kubernetes_version or "", "engine": engine or "", "kubespray": kubespray or ""}
    lab = _up_with_layout(name, layout) if layout else Lab.up(name, hosts=int(hosts), **options)
    state = "etcd is not installed" if options["bare"] else "all members are healthy"
    click.echo(f"the lab started in {time.monotonic() - started:.1f} s; {state}", err=True)
    _print_usage(lab)


def _up_with_layout(name: str, layout: str) -> Lab:
    context = click.get_current_context()
    others = context.params.keys() - {"name", "layout"}
    if any(context.get_parameter_source(option) != click.core.ParameterSource.DEFAULT for option in others):
        raise click.UsageError("--layout can be combined only with --name")
    if layout not in LAYOUTS and not layout.isdecimal():
        raise click.UsageError(f"unknown layout {layout!r}; use a seed or one of {', '.join(LAYOUTS)}")
    return Site.up(name, LAYOUTS.get(layout) or draw.random_layout(int(layout))).lab


@main.command()
@click.option("--all", "everything", is_flag=True, help="Also prepare the dependencies of the soak tests.")
def prepare(everything: bool) -> None:
    """Download or build what the integration tests need, such as etcd and Kubernetes, and cache it."""
    for version in etcds.VERSIONS if everything else etcds.CI_VERSIONS:
        etcds.directory_for(version)
    etcd_dir = str(etcds.directory_for(kubernetes.ETCD[kubernetes.VERSION]))
    labs = [Options(), Options(engine="podman"), Options(kubeadm=True, etcd_dir=etcd_dir), Options(engine="docker")]
    if everything:
        labs += [Options(clocks=True), Options(kubeadm=True, kubernetes=kubernetes.NEWEST)]
    if os.geteuid() == 0:
        for options in labs:
            Lab.prepare(options.validated())
        rootfs.install_programs(rootfs.TEST_PROGRAMS)
        lab_workloads.prepare(labs[2].validated())
        layers.placeholder()
    promtool.binary()
    python38.cpython()
    if everything:
        for minor in walreaders.MODULES:
            walreaders.binary_for(minor)
        python38.pypy()
        crictl.binary()
        containerd.binaries()
        for tag in roles.TAGS:
            roles.checkout(tag)


@main.command()
@click.argument("image", type=click.Path(exists=True, dir_okay=False, path_type=Path))
@click.argument("labs", nargs=-1)
@pass_lab
def manage(lab: Lab, image: Path, labs: tuple[str, ...]) -> None:
    """Let a kubeadm lab run fleet Jobs against other LABS. IMAGE is the archive from `./dev build image`."""
    managed = [Lab.load(name) for name in labs]
    management.set_up(lab, image)
    management.grant_access(lab, managed)
    click.echo(f"export KUBECONFIG={shlex.quote(str(lab.kubeconfig))}")


@main.command()
@pass_lab
def workloads(lab: Lab) -> None:
    """Prepare a lab for StatefulSets (--kubeadm --management) or for Compose (--engine docker)."""
    lab_workloads.set_up(lab)
    click.echo(f'export PATH={shlex.quote(str(lab_workloads.programs(lab)))}:"$PATH"')
    if lab.options.kubeadm:
        click.echo(f"export KUBECONFIG={shlex.quote(str(lab.kubeconfig))}")


@main.command()
@click.argument("release")
@click.argument("values", nargs=-1)
@pass_lab
def chart(lab: Lab, release: str, values: tuple[str, ...]) -> None:
    """Install the lab's etcd chart in the namespace RELEASE. VALUES are KEY=VALUE pairs from lab/chart/values.yaml."""
    settings = {key: yaml.safe_load(value) for key, _, value in (pair.partition("=") for pair in values)}
    releases.Release.install(lab, release, **settings)
    click.echo(f"# select it with --statefulset {release}/etcd")


@main.command()
@name_option
def down(name: str) -> None:
    """Stop the lab and delete its hosts, network and files."""
    Lab.remove(name)


@main.command()
@pass_lab
@click.argument("hosts", nargs=-1)
def cut(lab: Lab, hosts: tuple[str, ...]) -> None:
    """Cut the power to HOSTS simultaneously (default: all etcd hosts)."""
    lab.cut(*hosts)


@main.command()
@pass_lab
@click.argument("hosts", nargs=-1)
def boot(lab: Lab, hosts: tuple[str, ...]) -> None:
    """Power on HOSTS (default: all hosts that are off)."""
    lab.boot(*hosts)


@main.command()
@pass_lab
@click.argument("host")
def block(lab: Lab, host: str) -> None:
    """Drop packets to HOST's ssh port until it is unblocked or rebooted."""
    lab.block(host)


@main.command()
@pass_lab
@click.argument("host")
def unblock(lab: Lab, host: str) -> None:
    """Stop dropping packets to HOST's ssh port."""
    lab.unblock(host)


@main.command()
@pass_lab
def status(lab: Lab) -> None:
    """Show which hosts are running and which members are healthy."""
    if site := Site.of(lab):
        healthy = {member.host.name: site.serves(member) for member in site.members}
    else:
        healthy = lab.healthy() if network.namespace_path(lab.name).exists() else {}
    for host in lab.machines:
        power = f"on (init pid {host.pid})" if host.pid else "off"
        etcd = "" if not host.etcd_name else "healthy" if healthy.get(host.name) else "not healthy"
        click.echo(f"{host.name:6} {host.address:12} {power:20} {etcd:12} {host.root}".rstrip())


@main.command()
@pass_lab
def env(lab: Lab) -> None:
    """Print the environment variable and commands for using the lab."""
    _print_usage(lab)


@main.command(context_settings={"ignore_unknown_options": True, "allow_interspersed_args": False})
@pass_lab
@click.argument("host")
@click.argument("command", nargs=-1, type=click.UNPROCESSED)
def ssh(lab: Lab, host: str, command: tuple[str, ...]) -> None:
    """Log in to HOST, or run COMMAND on it."""
    _exec_in_namespace(
        lab, ["ssh", "-F", lab.ssh_config, host, *([shlex.join(command)] if len(command) > 1 else command)]
    )


@main.command(context_settings={"ignore_unknown_options": True, "allow_interspersed_args": False})
@pass_lab
@click.argument("command", nargs=-1, type=click.UNPROCESSED, required=True)
def run(lab: Lab, command: tuple[str, ...]) -> None:
    """Run COMMAND in the lab's network namespace, where the hosts are reachable."""
    if lab.options.bare:  # without an inventory, only this ssh knows the lab's keys
        os.environ["PATH"] = f"{lab.directory / 'bin'}{os.pathsep}{os.environ.get('PATH', os.defpath)}"
    venv_bin = Path(sys.executable).parent
    program = shutil.which(command[0], path=f"{venv_bin}{os.pathsep}{os.environ.get('PATH', os.defpath)}")
    _exec_in_namespace(lab, [program or command[0], *command[1:]])


@main.command("load")
@pass_lab
@click.option("--seconds", type=float, default=10.0, show_default=True)
@click.option("--writers", type=int, default=8, show_default=True)
@click.option("--seed", type=int, default=1, show_default=True)
@click.option(
    "--patience",
    type=int,
    default=3,
    show_default=True,
    help="Stop a writer after this many consecutive requests get no response.",
)
@click.option(
    "--out", type=click.Path(path_type=Path, dir_okay=False), required=True, help="JSON Lines file to append to."
)
def write(lab: Lab, seconds: float, writers: int, seed: int, patience: int, out: Path) -> None:
    """Send writes to all members, and record which were acknowledged."""
    _enter_namespace(lab)
    count = load.write(lab, out, count=writers, seconds=seconds, seed=seed, patience=patience)
    click.echo(f"{count} writes acknowledged", err=True)


@main.command()
@pass_lab
@click.option(
    "--operations", type=click.Path(path_type=Path, exists=True, dir_okay=False), required=True, multiple=True
)
@click.option("--host", "hosts", multiple=True, metavar="HOST", help="Check only this host. Repeatable.")
@click.option("-o", "--output", type=click.Choice(["text", "json"]), default="text", show_default=True)
def audit(lab: Lab, operations: tuple[Path, ...], hosts: tuple[str, ...], output: str) -> None:
    """Check that every member has every acknowledged write. Exit with 1 if a write is lost or the data is wrong."""
    _enter_namespace(lab)
    result = load.audit(lab, load.read(operations), hosts)
    if output == "json":
        click.echo(load.to_json(result))
    else:
        click.echo(
            f"acknowledged {result.acknowledged}, lost {len(result.lost)}, wrong {len(result.wrong)}, "
            f"applied but unacknowledged {result.surfaced}"
        )
        for text in result.wrong[:MAX_VIOLATIONS_SHOWN]:
            click.echo(f"  {text}")
        if len(result.wrong) > MAX_VIOLATIONS_SHOWN:
            click.echo(f"  … and {len(result.wrong) - MAX_VIOLATIONS_SHOWN} more (use `-o json` to list all)")
    sys.exit(1 if result.lost or result.wrong else 0)


@main.command(context_settings={"ignore_unknown_options": True, "allow_interspersed_args": False})
@pass_lab
@click.argument("words", nargs=-1, type=click.UNPROCESSED)
def kubectl(lab: Lab, words: tuple[str, ...]) -> None:
    """Run kubectl against the lab's Kubernetes cluster."""
    _exec_in_namespace(lab, lab.kubectl_argv(*words))


def _enter_namespace(lab: Lab) -> None:
    """Re-execute this command in the lab's network namespace, unless it is already running there."""
    if not network.in_namespace(lab.name):
        _exec_in_namespace(lab, [sys.executable, "-m", "lab", *sys.argv[1:]])


def _exec_in_namespace(lab: Lab, argv: list[str | Path]) -> None:
    command = network.enter(lab.name, argv)
    sys.stdout.flush()
    os.execvp(command[0], command)  # noqa: S606 - an argument list, with no shell


def _print_usage(lab: Lab) -> None:
    name = "" if lab.name == "lab" else f" --name {lab.name}"
    inventory = shlex.quote(str(lab.inventory / "hosts.yaml"))
    if (site := Site.of(lab)) and site.layout.auth:
        click.echo(f"# the password of etcd's root user is {PASSWORD}")
    if lab.options.bare:
        click.echo(f"./dev lab run{name} requorum survey --hosts {','.join(host.name for host in lab.hosts)}")
    else:
        click.echo(f"export ANSIBLE_INVENTORY={inventory}")
        click.echo(f"./dev lab run{name} requorum survey           # run requorum in the lab's network")
    click.echo(f"./dev lab ssh{name} node1                     # log in to a host")
    click.echo(f"./dev lab run{name} bash                      # open a shell in the lab's network")
    click.echo(f"# ssh -F {lab.ssh_config}; certificates in {lab.pki}; host disks (accessible even when powered off):")
    for host in lab.machines:
        click.echo(f"#   {host.name}: {host.root}")


if __name__ == "__main__":
    try:
        main(prog_name="python -m lab")
    except (LabError, RequorumError) as err:
        print(f"error: {err}", *([f"hint: {err.hint}"] if err.hint else []), sep="\n", file=sys.stderr)
        sys.exit(1)
