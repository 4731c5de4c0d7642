"""``./dev build``: build the release artifacts."""

import hashlib
import json
import shutil
import sys
import tempfile
from pathlib import Path

import click

from lab.programs import LabError
from release import common, image, onefile, packages, runtime
from requorum import __version__

PARTS = ("pyz", "deb", "rpm", "image", "sbom")


@click.command(context_settings={"help_option_names": ["-h", "--help"]})
@click.argument("parts", nargs=-1, type=click.Choice(["wheel", *PARTS]))
@click.option(
    "--out",
    type=click.Path(file_okay=False, resolve_path=True, path_type=Path),
    default="dist",
    show_default=True,
    help="Write the artifacts to this directory.",
)
@click.option("--key", type=click.Path(exists=True, resolve_path=True), help="Sign SHA256SUMS with this ssh key.")
def main(parts: tuple[str, ...], out: Path, key: str | None) -> None:
    """Build the named artifacts, or all of them. The wheel, sdist and SHA256SUMS are always built."""
    try:
        with tempfile.TemporaryDirectory(prefix="requorum-build-") as work:
            artifacts = Path(work, "made")
            _build(parts or PARTS, Path(work), artifacts)
            sums = (
                f"{hashlib.sha256(path.read_bytes()).hexdigest()}  {path.name}\n"
                for path in sorted(artifacts.iterdir())
            )
            (artifacts / "SHA256SUMS").write_text("".join(sums))
            if key:
                common.run_tool("ssh-keygen", "-Y", "sign", "-n", "file", "-f", key, artifacts / "SHA256SUMS")
            out.mkdir(parents=True, exist_ok=True)
            (out / "SHA256SUMS.sig").unlink(missing_ok=True)  # an earlier build's signature would not match
            for path in sorted(artifacts.iterdir()):
                click.echo(f"{path.stat().st_size / 1e6:6.1f} MB  {out.name}/{path.name}")
                shutil.move(path, out / path.name)
    except (LabError, OSError) as err:
        raise click.ClickException("; ".join(filter(None, [str(err), getattr(err, "hint", "")]))) from err


def _build(parts: tuple[str, ...], work: Path, artifacts: Path) -> None:
    click.echo("building wheel and sdist", err=True)
    common.run_tool(sys.executable, "-m", "hatchling", "build", "--directory", artifacts)
    (wheel,), tree, name = artifacts.glob("*.whl"), work / "tree", f"requorum-{__version__}"
    for part in (part for part in PARTS if part in parts):
        click.echo(f"building {part}", err=True)
        if part == "pyz":
            onefile.build(wheel, work, artifacts / f"{name}.pyz")
            continue
        if not tree.exists():
            packages.build_tree(wheel, tree)
        if part == "image":
            image.build(tree, __version__, artifacts / f"{name}.oci.tar")
        elif part == "sbom":
            (artifacts / f"{name}.cdx.json").write_text(_sbom(tree))
        else:
            packages.pack(tree, part, __version__, artifacts)


def _sbom(tree: Path) -> str:
    """Return the CycloneDX SBOM for the deb and rpm.

    cyclonedx-py lists only Python packages, so the conda packages of the bundled interpreter are added.
    """
    args = ("environment", "--output-reproducible", "--pyproject", "pyproject.toml")
    bom = json.loads(common.run_tool("cyclonedx-py", *args, packages.python_in(tree)))
    bom["metadata"]["component"]["version"] = __version__
    bom["components"] += [
        {
            "type": "library",
            "name": part["name"],
            "version": part["version"],
            "purl": "pkg:conda/{name}@{version}?build={build}&channel=conda-forge&subdir=linux-64".format(**part),
            "licenses": [{"expression": part["license"]}],
            "hashes": [{"alg": "SHA-256", "content": part["sha256"]}],
        }
        for part in runtime.conda_packages()
    ]
    return json.dumps(bom, indent=1) + "\n"


if __name__ == "__main__":
    main(prog_name="./dev build")
