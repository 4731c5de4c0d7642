"""Keep the contract tests away from the machine's real sudo."""

import os
from collections.abc import Iterator

import pytest

from tests import unprivileged


@pytest.fixture(scope="module", autouse=True)
def sudo_stand_in(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Put a ``sudo`` that grants nothing first on the PATH: the shell fallback calls it unless the tests run as root."""
    directory = tmp_path_factory.mktemp("bin")
    unprivileged.write_sudo(directory)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", str(directory), prepend=os.pathsep)
        yield
