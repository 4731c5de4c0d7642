"""``requorum fleet``: the group of fleet commands, which are defined in ``cli.fleet``."""

import click

from requorum.cli.fleet import init, job, recover, schedule, sweep


@click.group(
    commands=[
        *(init.init, sweep.check, sweep.survey, sweep.backup, sweep.archive, sweep.status),
        *(recover.recover, recover.approve, schedule.schedule, schedule.manifests, job.job),
    ]
)
def fleet() -> None:
    """Check, back up and recover many clusters at once.

    Start with `requorum fleet init DIR`, which lists the inventories in DIR in fleet.yaml. The work runs on this
    machine. With --engine kubernetes, it runs as Jobs on a management cluster.
    """
