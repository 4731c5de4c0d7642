"""Build the deb and rpm with nfpm. They bundle Python and have no install scripts, so they never touch saved runs."""

import gzip
import json
import shutil
from pathlib import Path

from manual import site
from release import common, manpages, runtime
from release.runtime import PREFIX

_OWNED_DIRS = (PREFIX, "/usr/share/doc/requorum", "/usr/share/requorum")
"""The directories that the package owns. All others are shared with the system."""
_ZSH = "usr/share/zsh/vendor-completions/_requorum"
_COMPLETIONS = {
    "bash": "usr/share/bash-completion/completions/requorum",
    "zsh": _ZSH,
    "fish": "usr/share/fish/vendor_completions.d/requorum.fish",
}
_DEPENDENCIES = {
    "deb": {"depends": [f"libc6 (>= {common.GLIBC})"], "recommends": ["openssh-client", "ca-certificates"]},
    "rpm": {"depends": [f"glibc >= {common.GLIBC}"], "recommends": ["openssh-clients", "ca-certificates"]},
}


def python_in(tree: Path) -> Path:
    """Return the path of the bundled interpreter in a package tree."""
    return Path(f"{tree}{PREFIX}/bin/python3")


def build_tree(wheel: Path, tree: Path) -> None:
    """Create the package's files under ``tree``, which represents the root directory of the target system."""
    python, library = python_in(tree), Path(f"{tree}{PREFIX}/lib/python{runtime.VERSION}")
    # Running the cached Python leaves bytecode there, which contains the cache's path.
    ignore = shutil.ignore_patterns("__pycache__")
    shutil.copytree(runtime.ensure_cached(), f"{tree}{PREFIX}", symlinks=True, ignore=ignore)
    common.install(library / "site-packages", runtime.VERSION, "x86_64")
    common.install_requorum(wheel, library / "site-packages", runtime.VERSION)
    common.run_tool(
        python, "-m", "compileall", "-q", "--invalidation-mode=unchecked-hash", "-s", tree, "-p", "/", library
    )
    files = {"usr/bin/requorum": f'#!/bin/sh\nexec {PREFIX}/bin/python3 -I -B -m requorum "$@"\n'.encode()}
    for shell, destination in _COMPLETIONS.items():
        files[destination] = common.run_tool(python, "-m", "requorum", "completion", shell).encode()
    for name, text in manpages.pages():
        files[f"usr/share/man/man{name[-1]}/{name}.gz"] = gzip.compress(text.encode(), mtime=0)
    for path in (*common.ROOT.glob("[RS]E*.md"), common.ROOT / "CHANGELOG.md", *common.ROOT.glob("docs/**/*.*")):
        files[f"usr/share/doc/requorum/{path.relative_to(common.ROOT)}"] = path.read_bytes()
    files["usr/share/doc/requorum/copyright"] = (common.ROOT / "LICENSE").read_bytes()
    for destination, content in files.items():
        (tree / destination).parent.mkdir(parents=True, exist_ok=True)
        (tree / destination).write_bytes(content)
    site.build(tree / "usr/share/doc/requorum/html")
    shutil.copytree(common.ROOT / "contrib", tree / "usr/share/requorum")
    (tree / "usr/bin/requorum").chmod(0o755)
    shutil.copy(tree / "usr/bin/requorum", tree / "usr/bin/kubectl-requorum")
    common.normalize_metadata(tree)


def pack(tree: Path, kind: str, version: str, directory: Path) -> None:
    """Package ``tree`` as a ``deb`` or ``rpm`` in ``directory``, with the conventional file name."""
    contents = [{"src": f"{tree}{owned}", "dst": owned, "type": "tree"} for owned in _OWNED_DIRS]
    for path in sorted(tree.glob("usr/**/*")):
        destination = f"/{path.relative_to(tree)}"
        if path.is_file() and not destination.startswith(_OWNED_DIRS):
            moved = kind == "rpm" and destination == f"/{_ZSH}"
            contents.append(
                {"src": str(path), "dst": "/usr/share/zsh/site-functions/_requorum" if moved else destination}
            )
    config = {
        "name": "requorum",
        "version": version,
        "arch": "amd64",
        "section": "admin",
        "maintainer": "The requorum maintainers",
        "description": common.SUMMARY,
        "license": "Apache-2.0",
        "contents": contents,
        "rpm": {"buildhost": "localhost"},
        **_DEPENDENCIES[kind],
    }
    path = tree.with_name(f"nfpm-{kind}.json")
    path.write_text(json.dumps(config))
    common.run_tool("nfpm", "package", "--config", path, "--packager", kind, "--target", directory)
