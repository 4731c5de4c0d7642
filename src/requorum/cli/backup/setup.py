"""``requorum backup setup``: ask what is missing, write an inventory if there is none, and set backups up."""

from __future__ import annotations

import contextlib
import os
import sys
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from requorum.base import errors
from requorum.base.errors import UsageError
from requorum.cli import completion, options
from requorum.cli.backup import options as backup_options

if TYPE_CHECKING:
    from requorum.features.backups.commands.setup.options import SetupOptions
    from requorum.features.backups.reports.backup_setup import BackupSetup
    from requorum.inventory.inventory import Inventory
    from requorum.operations.hosts import HostSelection

_NEW_INVENTORY = Path("requorum.yaml")
_OFFERS = {
    "archive": "Archive the WAL too, so that losing every disk costs only about a minute of writes?",
    "include_secrets": "Include the cluster's certificates and keys, which a restore on new hosts needs?",
}


@click.command()
@options.cluster_selection
@options.ignored_checks
@click.option(
    "--store",
    "new_stores",  # as `stores`, they would be repeated in suggested commands, and hide the inventory's other stores
    type=backup_options.STORE_URL,
    metavar="URL",
    multiple=True,
    help="A store to add to the inventory: a directory, HOST:/PATH or s3://BUCKET/PREFIX. Can be repeated.",
)
@click.option("--name", default="", metavar="NAME", help="The name of the backups (default: the cluster's name).")
@options.age("--every", "The time between backups (default: the inventory's, or else 6h).")
@click.option("--archive/--no-archive", default=None, help="Whether to ship the WAL every minute (default: ask).")
@click.option(
    "--include-secrets/--no-include-secrets",
    default=None,
    help="Whether to back up certificates, private keys and the EncryptionConfiguration (default: ask).",
)
@click.option(
    "--save-kit",
    type=click.Path(path_type=Path, dir_okay=False),
    metavar="FILE",
    help="Write the recovery kit to this file (default: kits/NAME.kit in the state directory).",
)
@click.option(
    "--passphrase",
    is_flag=True,
    help="Encrypt a new kit with a passphrase. It is asked for, unless REQUORUM_KIT_PASSPHRASE_FILE names a file with "
    "it. That variable also implies this option.",
)
@click.option("--no-schedule", is_flag=True, help="Install no timer, because something else will take the backups.")
@click.option(
    "--on",
    multiple=True,
    metavar="HOST",
    shell_complete=completion.hosts,
    help="Install the timer on this etcd host, or on 'all', instead of this machine. Can be repeated.",
)
@click.option(
    "--env-file",
    type=click.Path(path_type=Path, dir_okay=False, exists=True),
    metavar="FILE",
    help="Give the timer these NAME=VALUE lines, such as AWS keys. This command itself does not use them.",
)
@click.option("--image", default="", metavar="IMAGE", help="requorum's OCI image, for the CronJob of a StatefulSet.")
@click.option("--yes", is_flag=True, help="Ask nothing. A first set-up then gets the archive and the certificates.")
@options.output()
def setup(where: HostSelection, yes: bool, passphrase: bool, output: str, **values: Any) -> int:
    """Set up encrypted, signed and scheduled backups, and write a recovery kit.

    The command tests the cluster and the stores, makes the keys, and adds the settings to the inventory. Without an
    inventory, it writes requorum.yaml. It then takes a backup, restores it from each store in a temporary etcd, and
    installs the schedule. The cluster is not changed.

    Keep the recovery kit offline. With it, `requorum restore latest --kit FILE` restores the cluster from any machine.

    The command is safe to repeat, and never replaces a key or a kit. With --kit, it continues with that kit's keys and
    settings, as on a new machine.

    Exits with 3 if there are warnings, such as an outdated kit.
    """
    from requorum.cli.render import common as render
    from requorum.features.backups.commands.setup import keys, run

    chosen = _options_from(values)
    keys.require_kit_directory(chosen)  # before any question
    if not (yes or sys.stdin.isatty()):
        raise errors.Refused(
            "stdin is not a terminal, so no question can be asked",
            code="no-terminal",
            hint="add `--yes` to accept the defaults",
        )
    where = _with_inventory(replace(where, cluster=""), chosen, ask=not yes)
    chosen = _complete(where, chosen, [name for name in _OFFERS if values[name] is None], ask=not yes)
    chosen = replace(chosen, passphrase=_passphrase(where, chosen, wanted=passphrase, ask=not yes))
    report = run.setup(where, chosen)
    if options.is_machine_readable(output):
        render.print_data(report, output)
    else:
        _print(report)
    return errors.DONE_WITH_WARNINGS if report.warnings else errors.DONE


def _options_from(values: dict[str, Any]) -> SetupOptions:
    from requorum.features.backups.commands.schedule.plan import ScheduleOptions
    from requorum.features.backups.commands.setup.options import SetupOptions

    schedule = ScheduleOptions(on=values["on"], env_file=values["env_file"], image=values["image"])
    if values["no_schedule"] and schedule != ScheduleOptions():
        raise UsageError("--no-schedule cannot be combined with --on, --env-file or --image")
    return SetupOptions(
        stores=values["new_stores"],
        name=values["name"],
        every=values["every"] or 0.0,
        archive=bool(values["archive"]),
        include_secrets=bool(values["include_secrets"]),
        save_kit=values["save_kit"],
        schedule=None if values["no_schedule"] else schedule,
    )


def _with_inventory(where: HostSelection, chosen: SetupOptions, *, ask: bool) -> HostSelection:
    """Return a selection of an inventory file. It is written if only hosts, a workload or a kit were named."""
    from requorum.cli.terminal import current_call
    from requorum.features.backups.commands.setup import new_inventory
    from requorum.inventory import find, kit_file

    if where.inventory_path and where.typed:
        if where.hosts or where.workload.given:
            raise UsageError("the backups of an inventory cover all of its hosts", hint="use only `-i FILE`")
        return where
    if not (where.hosts or where.workload.given):
        if where.kit and not (where.inventory_path or any(map(os.path.isfile, find.DEFAULT_FILES))):
            new_inventory.from_kit(where, _NEW_INVENTORY)
        else:
            where.inventory()  # a default inventory must be that of the kit
        return where
    if _NEW_INVENTORY.exists():
        new_inventory.require_same_hosts(where, _NEW_INVENTORY)
    else:
        name = kit_file.load(where.kit).name if where.kit else chosen.name
        if not name and ask:
            default = where.inventory().cluster
            name = click.prompt("A name that no other cluster in the store has", default=default, err=True)
        _init(where, name)
    where = new_inventory.select(where, _NEW_INVENTORY)
    current_call.remember(options.selection_args(where))
    return where


def _init(where: HostSelection, name: str) -> None:
    """Run ``requorum init``. A kit that lacked a host could start a second cluster beside it."""
    from requorum.operations.credentials import EtcdAuth

    hosts_only = replace(where, kit=None, identities=(), etcd_auth=EtcdAuth())
    name = name or hosts_only.inventory().cluster
    args = ["init", *options.selection_args(hosts_only), f"--wait={where.wait:.0f}", f"--cluster={name}"]
    program = click.get_current_context().find_root().command
    with contextlib.redirect_stdout(sys.stderr):
        omitted = program.main([*args, f"--save={_NEW_INVENTORY}"], prog_name="requorum", standalone_mode=False)
    if omitted:
        _NEW_INVENTORY.unlink()
        raise errors.RequorumError(
            "the inventory would lack a host",
            changed=f"{_NEW_INVENTORY} was removed again",
            hint="bring that host back, or remove it from `--hosts`, and repeat the command",
        )


def _complete(where: HostSelection, chosen: SetupOptions, undecided: list[str], *, ask: bool) -> SetupOptions:
    """Ask for a store, and make the offers. A later set-up keeps the answers that the inventory or the kit records."""
    settings = where.inventory().backups
    if ask and not (chosen.stores or settings.stores):
        question = "The store (a directory, HOST:/PATH or s3://BUCKET/PREFIX)"
        chosen = replace(chosen, stores=(click.prompt(question, type=backup_options.STORE_URL, err=True),))
    if settings.recipients and settings.signing:
        return chosen
    answers: dict[str, Any] = {}
    for name in undecided:
        if not getattr(settings, name):
            answers[name] = not ask or click.confirm(_OFFERS[name], default=True, err=True)
    return replace(chosen, **answers)


def _passphrase(where: HostSelection, chosen: SetupOptions, *, wanted: bool, ask: bool) -> str:
    """Return the passphrase for a new kit, or unlock the kit of an earlier set-up."""
    from requorum.features.backups.commands.setup import keys, settings
    from requorum.inventory import kit_file

    inventory: Inventory = replace(where, kit=None).inventory()
    planned = settings.wanted(inventory, where.kit, chosen)
    if not keys.needs_new_kit(where, planned, chosen):
        path = keys.kit_path(planned.name, chosen)
        if (chosen.save_kit or not where.kit) and kit_file.is_kit(path):
            options.open_kit(path)
        kit = where.kit if where.kit and not chosen.save_kit else path
        if wanted and not (kit_file.is_kit(kit) and kit_file.has_passphrase(kit)):
            raise UsageError(
                "--passphrase applies only to a new kit, because no kit is ever replaced",
                hint="add `--kit FILE --save-kit NEW` to write a copy with a passphrase, and then delete the old file",
            )
        return ""
    wanted = wanted or bool(where.kit and kit_file.has_passphrase(where.kit))  # a copy is as safe as its original
    if passphrase := kit_file.passphrase_from_environment():
        return passphrase
    if not (wanted or (ask and click.confirm("Protect the recovery kit with a passphrase?", err=True))):
        return ""
    if not sys.stdin.isatty():
        hint = f"set {kit_file.PASSPHRASE_VARIABLE} to a file that has the passphrase"
        raise UsageError("--passphrase needs a terminal", hint=hint)
    return str(click.prompt("Passphrase for the kit", hide_input=True, confirmation_prompt=True, err=True))


def _print(report: BackupSetup) -> None:
    from requorum.base.messages.phrases import join_names
    from requorum.cli.terminal import console
    from requorum.inventory.backups import format_period

    lines = [f"Backups of {report.cluster} are set up, encrypted and signed.", f"  settings: {report.settings_file}"]
    restored = {(it.id, it.store) for check in report.restores for it in check.copies if it.result == "restored"}
    for backup in report.backups:
        for upload in (upload for upload in backup.stores if upload.location):
            proof = ", restored with the key" if (backup.id, upload.store) in restored else ""
            lines.append(f"  backup: {upload.location}{proof}")
    if report.schedule:
        machines = join_names(timer.machine for timer in report.schedule.timers if timer.state == "active")
        lines.append(f"  schedule: every {format_period(report.schedule.every)}, on {machines or 'no machine'}")
    else:
        lines.append("  schedule: not installed by this command")
    lines.append(f"  WAL archive: {'started' if report.archives else 'off'}")
    if report.kit:
        lines += [
            f"Recovery kit: {report.kit}",
            "Keep it offline in two places, and not on this machine. Without it, nobody can decrypt the backups.",
        ]
    console.print_lines(*lines)
    notes = report.schedule.notes if report.schedule else ()
    for line in (*(f"warning: {text}" for text in report.warnings), *(f"note: {note}" for note in notes)):
        console.print_lines(line, err=True)
