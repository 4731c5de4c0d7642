"""The options that the fleet commands share."""

import glob
import os
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from requorum.cli import completion, options
from requorum.cli.backup import options as backup_options
from requorum.cli.option_groups import OptionGroup
from requorum.cli.options import F

if TYPE_CHECKING:
    from requorum.plans.choices import Choices

fleet_file = click.option(
    "-f",
    "--fleet",
    "fleet_path",
    type=click.Path(path_type=Path, readable=False),
    envvar="REQUORUM_FLEET",
    metavar="FILE",
    help="The fleet file (default: ./fleet.yaml).",
)
_names = click.argument("names", nargs=-1, metavar="[CLUSTER]...", shell_complete=completion.clusters)
_selector = click.option(
    "-l",
    "--selector",
    "selectors",
    multiple=True,
    metavar="SELECTOR",
    shell_complete=completion.labels,
    help="Select clusters by label, as in kubectl: site=berlin, tier!=test or 'site in (a,b)'. If repeated, all must "
    "match.",
)
namespace = click.option(
    "-n", "--namespace", default="", metavar="NAME", help="The namespace of the Jobs (default: as in the fleet file)."
)
image = click.option(
    "--image", default="", metavar="IMAGE", help="requorum's OCI image, for the Jobs (default: as in the fleet file)."
)
_kubeconfig = click.option(
    "--kubeconfig",
    type=click.Path(path_type=Path, dir_okay=False),
    help="The kubeconfig of the management cluster (default: KUBECONFIG, then ~/.kube/config).",
)
_context = click.option(
    "--context",
    default="",
    metavar="NAME",
    help="The kubeconfig context (default: as in the fleet file, then the current context).",
)
_engine = click.option(
    "--engine",
    type=click.Choice(["local", "kubernetes"]),
    envvar="REQUORUM_FLEET_ENGINE",
    help="Where the work runs and its results are kept: on this machine (the default), or on a management cluster. "
    "Jobs use Secrets instead of the ssh, sudo, etcd and --identity options, and only the inventories' stores.",
)
_parallel = click.option(
    "-j",
    "--parallel",
    type=click.IntRange(min=1),
    metavar="N",
    help="Work on at most N clusters at once. The local default is 4 for recoveries, and otherwise 4 per CPU, from "
    "8 to 32. The default for Jobs is 4 for recoveries, and otherwise no limit.",
)
_logins = click.option(
    "--logins",
    type=click.IntRange(min=1),
    metavar="N",
    help="Start at most N ssh logins at once through each bastion (default: 8). Local engine only.",
)
_restart = click.option("--restart", is_flag=True, help="Start over instead of continuing an interrupted command.")
_textfile = click.option(
    "--textfile",
    type=click.Path(path_type=Path, dir_okay=False),
    help="Also write metrics to this file for the Prometheus node exporter.",
)
_stores = click.option(
    "--store",
    "stores",
    type=backup_options.STORE_URL,
    metavar="URL",
    multiple=True,
    help="A backup store to read besides each inventory's, or for `fleet backup` and `fleet archive` to write "
    "instead: a directory, HOST:/PATH or s3://BUCKET/PREFIX. Can be repeated.",
)
no_wait = click.option(
    "--no-wait", is_flag=True, help="Create the Jobs, and exit without their results. Kubernetes engine only."
)


def selection(func: F) -> F:
    """Add the fleet file, the selectors and the cluster names to a command."""
    return options.stack(_names, options.shared(OptionGroup.FLEET, fleet_file, _selector))(func)


def management_cluster(func: F) -> F:
    """Add the options that locate the management cluster and the image."""
    return options.shared(OptionGroup.MANAGEMENT, _kubeconfig, _context, namespace, image)(func)


def engine(func: F) -> F:
    """Add the options of both engines, and those of the report."""
    report = (options.output("prometheus", "html"), _textfile)
    local = (options.login, options.credentials, options.identities, _stores, options.ignore_check)
    return options.stack(*report, options.shared(OptionGroup.ENGINE, _engine), management_cluster, *local)(func)


def batch(work: str, timeout: str) -> Callable[[F], F]:
    """Return a decorator that adds the options for many clusters. ``timeout`` is the default limit for ``work``."""
    text = f"Give up on a cluster's {work} after this time, or never if it is 0 (default: {timeout})."
    limit = options.duration("--timeout", timeout, text)
    return options.stack(
        selection, options.shared(OptionGroup.ENGINE, _parallel, _logins), limit, options.wait, _restart
    )


def choices(values: Mapping[str, Any]) -> "Choices":
    """Return the evidence and decisions among a command's options. A saved plan may be used from another directory."""
    from requorum.plans.choices import Choices

    names = {"source", "powered_off", "without", "seen_revision", "drop_leased_keys"}
    given = {name: values[name] for name in values.keys() & names}
    paths = tuple(os.path.abspath(name) if glob.glob(name) else name for name in values.get("snapshots", ()))
    return Choices(snapshots=paths, **given)
