"""``requorum fleet init``."""

from pathlib import Path

import click

from requorum.base.messages.long_lists import abridged
from requorum.base.messages.phrases import format_count
from requorum.base.shell import shellwords
from requorum.cli.fleet import options


@click.command()
@click.argument("directory", metavar="DIR", type=click.Path(path_type=Path, exists=True, file_okay=False))
@options.fleet_file
@click.option("--force", is_flag=True, help="Overwrite the fleet file if it exists.")
def init(directory: Path, fleet_path: Path | None, force: bool) -> None:
    """Write fleet.yaml from a directory of inventories.

    Finds the requorum and Ansible inventories in DIR and its subdirectories, and contacts no host. Add labels and
    priorities to the file afterward.
    """
    from requorum.cli.terminal import console
    from requorum.features.fleet.definition import init as definition

    target = fleet_path or Path("fleet.yaml")
    fleet = definition.write(directory, target, force=force)
    names = [cluster.name for cluster in fleet.clusters]
    console.print_lines(
        *(f"note: {note}" for note in fleet.notes),
        f"wrote {target} with {format_count(len(names), 'cluster')}: {abridged(names)}",
        "next: " + shellwords.requorum("fleet", "check", *(("-f", str(target)) if fleet_path else ())),
    )
