"""``requorum backup``: the group of backup commands, which are defined in ``cli.backup``."""

import click

from requorum.cli.backup import archive, changes, create, get, listing, probe, prune, schedule, setup, verify


@click.group()
def backup() -> None:
    """Take backups, prove that they restore, and delete old ones.

    Start with `requorum backup setup`, which does the whole job. For one backup without any configuration, run
    `requorum backup create`. To go back to a backup, run `requorum restore latest`.
    """


backup.add_command(setup.setup)
backup.add_command(create.create)
backup.add_command(archive.archive)
backup.add_command(listing.list_backups)
backup.add_command(listing.show)
backup.add_command(prune.prune)
backup.add_command(verify.verify)
backup.add_command(get.get)
backup.add_command(changes.copy)
backup.add_command(changes.pin)
backup.add_command(changes.unpin)
backup.add_command(changes.sign)
backup.add_command(changes.delete)
backup.add_command(probe.probe)
backup.add_command(schedule.schedule)
