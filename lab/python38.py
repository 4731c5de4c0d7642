"""The oldest Python that hosts may have, and the PyPy that Kubespray installs on Flatcar, from conda-forge."""

from pathlib import Path

from lab import conda


def fetched() -> Path:
    """Return the interpreter, and download it first if needed."""
    return conda.python("3.8")


def pypy() -> Path:
    """Return PyPy's interpreter, and download it first if needed."""
    return conda.environment("pypy", "pypy3.9=7.3.9") / "bin/pypy3"
