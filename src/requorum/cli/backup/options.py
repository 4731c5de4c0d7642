"""The options that the backup commands share."""

from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from requorum.cli.options import F, stack

if TYPE_CHECKING:
    from requorum.features.backups.create_options import CreateOptions


class _StoreUrl(click.types.StringParamType):
    envvar_list_splitter = ","  # click would split a path at its spaces

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        from requorum.inventory.backups import parse_store

        try:
            parse_store(value, Path.cwd())  # reject a URL with credentials before a suggestion repeats it
        except ValueError as err:
            self.fail(str(err), param, ctx)
        return str(value)


STORE_URL = _StoreUrl()


def stores(func: F) -> F:
    """Add ``--store`` to a command."""
    return click.option(
        "--store",
        "stores",
        type=STORE_URL,
        metavar="URL",
        multiple=True,
        help="A backup store: a directory, HOST:/PATH or s3://BUCKET/PREFIX. Can be repeated (default: the "
        "inventory's stores, or else a directory on this machine).",
    )(func)


recipients = click.option(
    "--recipient",
    "recipients",
    metavar="KEY|FILE",
    multiple=True,
    help="Encrypt to this age or ssh public key, or to those in a file. Can be repeated "
    "(default: the inventory's recipients).",
)

choices = stack(
    recipients,
    click.option(
        "--include-secrets",
        is_flag=True,
        help="Also back up certificates, private keys and the EncryptionConfiguration. Needs a recipient.",
    ),
    click.option("--no-verify", is_flag=True, help="Skip the test restore. The snapshot's checksum is still checked."),
    click.option("--member", default="", metavar="NAME", help="Take the snapshot from this member, and try no other."),
    click.option(
        "--new-cluster",
        is_flag=True,
        help="Write to a store even if its newest backup under this name is of another cluster.",
    ),
    click.option(
        "--make-current",
        is_flag=True,
        help="Record that this cluster replaces its timelines on other hosts. Their backups are then refused.",
    ),
    click.option(
        "--spool-dir",
        type=click.Path(path_type=Path, file_okay=False),
        help="The directory for temporary files on this machine, and on the member's host if it exists there (default: "
        "the state directory, and /var/tmp on the host).",
    ),
    click.option(
        "--prune",
        is_flag=True,
        help="Apply the inventory's retention policy, unless an upload or the test restore fails.",
    ),
    click.option(
        "--if-due",
        is_flag=True,
        help="Skip each store that has a good backup from the current period of the inventory's schedule.",
    ),
)
"""The options of ``backup create``, except ``--store``."""


def pop_choices(values: dict[str, Any]) -> "CreateOptions":
    """Remove the values of :data:`choices` from a command's arguments, and return them."""
    from requorum.features.backups.create_options import CreateOptions

    names = ("recipients", "include_secrets", "member", "new_cluster", "make_current", "spool_dir", "prune", "if_due")
    chosen = {name: values.pop(name) for name in names}
    if chosen["recipients"]:  # a fleet's Jobs cannot read this machine's files
        from requorum.features.backups.packing import expand_recipients

        chosen["recipients"] = expand_recipients(chosen["recipients"])
    return CreateOptions(stores=values.get("stores", ()), verify=not values.pop("no_verify"), **chosen)
