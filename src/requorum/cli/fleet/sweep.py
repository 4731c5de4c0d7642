"""``requorum fleet check``, ``survey``, ``backup``, ``archive`` and ``status``."""

from typing import Any, Literal

import click

from requorum.cli import options as cli_options
from requorum.cli.backup import options as backup_options
from requorum.cli.fleet import options


@click.command()
@options.batch("check", "5m")
@cli_options.powered_off
@cli_options.seen_revision
@options.no_wait
@options.engine
def check(**values: Any) -> int:
    """Check every cluster, and list the worst first.

    Runs `requorum check` on each selected cluster, and changes nothing on the hosts. After an interruption, the same
    command continues with the remaining clusters. --powered-off and --seen-revision need the name of one cluster.

    Exits with the code of the worst cluster: 3 for warnings, 1 for a critical problem, and 5 if it is unreachable.
    """
    return _sweep("check", values)


@click.command()
@options.batch("survey", "10m")
@cli_options.snapshots
@cli_options.powered_off
@cli_options.seen_revision
@cli_options.verify
@options.no_wait
@options.engine
def survey(**values: Any) -> int:
    """Read every cluster's disks, and show each verdict.

    Changes nothing on the hosts. Exits with the code of the worst cluster. Unlike in `requorum survey`, a cluster that
    is down counts as 1. --snapshot, --powered-off and --seen-revision need the name of one cluster.
    """
    return _sweep("survey", values)


@click.command()
@options.batch("backup", "1h")
@backup_options.choices
@options.no_wait
@options.engine
def backup(**values: Any) -> int:
    """Take, test and store a backup of every cluster.

    Each backup goes to the stores in the cluster's inventory. If the inventory has a retention policy, the backups
    that it does not keep are then deleted; with --store, that needs --prune. --member, --new-cluster and
    --make-current need the name of one cluster.

    Exits with the code of the worst cluster.
    """
    return _sweep("backup", values)


@click.command()
@options.batch("shipment", "1h")
@click.option("--follow", is_flag=True, help="Keep running, and ship at each inventory's interval. Local engine only.")
@options.engine
def archive(**values: Any) -> int:
    """Ship every cluster's new writes to its WAL archive.

    Runs `requorum backup archive` on each selected cluster whose inventory sets `backups.archive`. To keep shipping,
    run it with --follow as a service, or use `requorum fleet schedule` on a management cluster.

    Exits with the code of the worst cluster. With --follow, it reports each failure and tries again.
    """
    if values["follow"]:
        from requorum.cli.fleet import follow

        return follow.run(values)
    return _sweep("archive", values)


@click.command()
@options.selection
@options.engine
def status(**values: Any) -> int:
    """Show the latest results, and what is overdue.

    Reads the results that the engine has stored, and contacts no etcd host. A cluster is overdue if it has had no
    check or no backup for two periods, as set by `every` in the fleet file.

    Exits with the code of the worst cluster. An overdue cluster counts as 3.
    """
    from requorum.cli.fleet import output, scope
    from requorum.features.fleet.workflows import status as workflow

    with scope.open_scope(values, runs_tasks=False) as selected:
        return output.report(workflow.status(selected), selected, values)


def _sweep(operation: Literal["check", "survey", "backup", "archive"], values: dict[str, Any]) -> int:
    from requorum.cli.fleet import output, scope
    from requorum.features.fleet.workflows.sweep import sweep

    with scope.open_scope(values) as selected:
        report = sweep(
            selected,
            operation,
            timeout=values["timeout"],
            wait=values["wait"],
            restart=values["restart"],
            choices=options.choices(values),
            verify=values.get("verify", False),
            backup=backup_options.pop_choices(values) if operation == "backup" else None,
        )
    return output.report(report, selected, values)
