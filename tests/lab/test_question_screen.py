"""With Kubernetes services and an encrypted store, the cause, the remedy, the loss and the question share a screen."""

import sys

import pytest

from lab.machines import network
from tests.cli.terminal import Terminal
from tests.features.backups.recovery_site import new_key

from . import disk_damage

pytestmark = [pytest.mark.etcd, pytest.mark.timeout(600), pytest.mark.slow]
ROWS = 24


def tear_db(disk):
    """Make the db unusable. As in an old cluster, the WAL cannot rebuild it alone."""
    disk_damage.corrupt_entry(disk, 12)
    with disk.db.open("r+b") as db:
        db.write(bytes(8192))


def screen_of(world, *words):
    """Return the rows of an 80-column terminal, up to the first question."""
    command = [sys.executable, "-m", "requorum", *map(str, words), "-i", str(world.inventory), "--store", "store"]
    with Terminal(network.enter(world.lab.name, ["env", "-C", str(world.folder), *command]), world.env) as terminal:
        if words[0] != "recover":
            return terminal.end()[1]
        terminal.expect(r"Begin the recovery\?")
        terminal.type("n")
        lines = terminal.end()[1]
    return lines[: 1 + next(row for row, line in enumerate(lines) if line.startswith("Begin the recovery?"))]


@pytest.mark.parametrize("harm", [tear_db, disk_damage.wipe])
def test_last_screen_of_a_recovery_from_an_encrypted_store(world, harm):
    encrypt, _ = new_key(world.folder / "key")
    with world.writing(50):
        for _ in range(3):
            world.requorum("backup", "create", "--store", "store", "--no-verify", *encrypt, codes=(0, 3))
    world.write_until_cut(50)
    for disk in world.disks.values():
        harm(disk)
    world.lab.boot()
    for words in (["survey", "--verify"], ["recover", "--identity", "key"]):
        lines = screen_of(world, *words)
        labels = {line.strip().partition(": ")[0] for line in lines[-ROWS:]}
        assert labels >= {"cause", "summary", "loss"}, "\n".join(lines)
