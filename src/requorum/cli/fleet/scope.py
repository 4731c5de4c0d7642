"""Turn the options of a fleet command into its fleet, clusters and engine."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import click
from click.core import ParameterSource

from requorum.base.errors import INTERRUPTED, RequorumError, UsageError
from requorum.cli import auth_options, options
from requorum.cli.fleet import metrics, page
from requorum.cli.fleet.progress import FleetProgress
from requorum.cli.terminal import console, current_call
from requorum.cli.terminal.failures import print_error
from requorum.features.fleet.definition import fleet_file, selection
from requorum.features.fleet.engine import Engine, Scope
from requorum.features.fleet.local import records
from requorum.features.fleet.model import Cluster, Fleet, JobSettings
from requorum.operations.hosts import HostSelection

if TYPE_CHECKING:
    from requorum.features.fleet.jobs.client import Target

Values = Mapping[str, Any]
"""The values of a command's options from :mod:`.options`, by parameter name."""

KUBERNETES_ONLY = ("--kubeconfig", "--context", "--namespace", "--image", "--no-wait")
_LOCAL_ONLY = (
    "--user",
    "--private-key",
    "--ask-become-pass",
    "--etcd-dir",
    "--identity",
    "--store",
    "--ignore-check",
    "--logins",
    *auth_options.NAMES,
)
_REPEATED = {
    "fleet_path": "-f",
    "engine": "--engine",
    "kubeconfig": "--kubeconfig",
    "context": "--context",
    "namespace": "-n",
    "image": "--image",
}


def select(values: Values) -> tuple[Fleet, tuple[Cluster, ...]]:
    """Load the fleet file, and return the fleet and its selected clusters. Any unusable entry raises its error."""
    return _select(fleet_file.load(values["fleet_path"]), values)


def select_with_unusable(values: Values) -> tuple[Fleet, tuple[Cluster, ...]]:
    """Load the fleet file, and return the fleet and its selected clusters, including those with an ``error``."""
    return _select(records.with_missing(fleet_file.load(values["fleet_path"], keep_unusable=True)), values)


def _select_usable(values: Values) -> tuple[Fleet, tuple[Cluster, ...], tuple[Cluster, ...]]:
    """Return the fleet, and the selected clusters without and with an error. If all have one, raise the first."""
    fleet, selected = select_with_unusable(values)
    usable = tuple(cluster for cluster in selected if not cluster.error)
    if not usable and (error := selected[0].error):
        raise error
    fleet = replace(fleet, clusters=tuple(cluster for cluster in fleet.clusters if not cluster.error))
    return fleet, usable, tuple(cluster for cluster in selected if cluster.error)


def _select(fleet: Fleet, values: Values) -> tuple[Fleet, tuple[Cluster, ...]]:
    settings = fleet_file.override_job_settings(fleet.kubernetes, namespace=values["namespace"], image=values["image"])
    fleet = replace(fleet, kubernetes=settings)
    return fleet, selection.select(fleet, values.get("selectors", ()), values["names"])


def target(fleet: Fleet, values: Values) -> Target:
    """Return the location of the management cluster."""
    from requorum.features.fleet.jobs.client import Target

    return Target(kubeconfig=values["kubeconfig"], context=values["context"] or fleet.kubernetes.context)


def repeated_args(values: Values) -> tuple[str, ...]:
    """Return the options that select the same fleet file and engine in another command."""
    return tuple(word for name, flag in _REPEATED.items() if values.get(name) for word in (flag, str(values[name])))


@contextlib.contextmanager
def open_scope(values: Values, *, runs_tasks: bool = True) -> Iterator[Scope]:
    """Yield what the command acts on. Raises UsageError for an option of the other engine.

    Without ``runs_tasks``, the connection options only go into suggested commands, and no password is requested.
    """
    with metrics.recording_failure(values["textfile"]), _error_page(values), contextlib.ExitStack() as stack:
        engine: Engine
        login_args: tuple[str, ...] = ()
        fleet, clusters, unusable = _select_usable(values)
        if values["engine"] == "kubernetes":
            from requorum.features.fleet.jobs.engine import JobEngine

            reject(
                _LOCAL_ONLY, "the local engine", "omit it; Jobs get their settings from the inventories and the Secrets"
            )
            jobs = JobEngine(
                fleet, target(fleet, values), parallel=values.get("parallel"), wait=not values.get("no_wait")
            )
            engine = stack.enter_context(jobs)
        else:
            from requorum.features.fleet.local.engine import LocalEngine

            reject(KUBERNETES_ONLY, "the Kubernetes engine", "add `--engine kubernetes`")
            where = connection(values)
            repeated = options.source_args(stores=where.stores, ignored_checks=where.ignored_checks)
            login_args = (*options.selection_args(where), *repeated)
            if not runs_tasks:
                where, fleet = HostSelection(), replace(fleet, notes=(*fleet.notes, *records.moved_notes(fleet)))
            engine = LocalEngine(fleet, where, parallel=values.get("parallel"), logins=values.get("logins"))
        progress = FleetProgress()
        stack.callback(progress.end)
        if not values["engine"] and fleet.kubernetes != JobSettings():
            progress.note("note: using the local engine; for the Jobs' results and plans, add `--engine kubernetes`")
        args = (*repeated_args(values), *login_args)
        current_call.remember(args)
        try:
            yield Scope(
                fleet=fleet,
                clusters=clusters,
                engine=engine,
                progress=progress,
                args=args,
                unusable=unusable,
            )
        except KeyboardInterrupt:
            changed = "any Jobs that were created keep running" if values["engine"] == "kubernetes" else ""
            print_error("interrupted", "interrupted", changed, "run the same command to continue")
            raise click.exceptions.Exit(INTERRUPTED) from None


@contextlib.contextmanager
def _error_page(values: Values) -> Iterator[None]:
    """If the block fails, print the error as the page that ``-o html`` asks for."""
    try:
        yield
    except RequorumError as err:
        if values["output"] == "html":
            console.print_document(page.render_error(err))
        raise


def reject(flags: tuple[str, ...], use: str, hint: str) -> None:
    """Raise UsageError if the command line has one of ``flags``, which apply only to ``use``."""
    context = click.get_current_context()
    for param in context.command.params:
        if context.get_parameter_source(param.name or "") is ParameterSource.COMMANDLINE:
            for flag in set(flags).intersection(param.opts):
                raise UsageError(f"{flag} applies only to {use}", hint=hint)


def connection(values: Values) -> HostSelection:
    """Return the local engine's options for reaching hosts and stores."""
    return HostSelection(
        user=values["user"],
        key=values["private_key"],
        etcd_dir=values["etcd_dir"],
        password=options.prompt_sudo_password if values["ask_become_pass"] else str,
        etcd_auth=auth_options.pop_credentials(dict(values)),
        identities=values["identities"],
        stores=values["stores"],
        ignored_checks=values["ignored_checks"],
    )
