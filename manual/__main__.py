"""``./dev docs``."""

from collections.abc import Iterable

import click

from lab import etcds
from manual import codes, demo, disasters, errors, pages

PLAYED = ("demo", *disasters.DISASTERS)


@click.command(context_settings={"help_option_names": ["-h", "--help"]})
@click.argument("names", nargs=-1, type=click.Choice(["all", *PLAYED]), metavar="[all|demo|DISASTER]...")
@click.option("--equal", is_flag=True, help="A page that changed alone still says the same as its twin.")
def main(names: tuple[str, ...], equal: bool) -> None:
    """Write the pages of the errors and the codes, play those that are named, and note that both languages say the same."""
    _write([*errors.pages(), *disasters.index(), codes.page()])
    for name in PLAYED if "all" in names else names:
        click.echo(f"playing {name}", err=True)
        programs = etcds.directory_for(pages.ETCD)
        _write([("demo.svg", demo.recorded(programs))] if name == "demo" else disasters.pages(name, programs))
    if pages.older() and not equal:
        raise click.ClickException(f"older than their twins: {', '.join(pages.older())}; translate, or say --equal")
    pages.note_equal()


def _write(made: Iterable[tuple[str, str]]) -> None:
    for name, text in made:
        path = pages.ROOT / "docs" / name
        path.parent.mkdir(exist_ok=True)
        path.write_text(text)


if __name__ == "__main__":
    main(prog_name="./dev docs")
