"""Write inventories for tests, away from this machine's Ansible and its settings."""

import os

import pytest

from requorum.base.errors import UsageError
from requorum.inventory import find

SCHEMA = "schema: requorum/Inventory/v1\n"


@pytest.fixture(autouse=True)
def without_ansible(tmp_path, monkeypatch):
    """Work in an empty home directory, with only its ``bin`` on the PATH. Import this fixture to use it."""
    for name in [name for name in os.environ if name.startswith("ANSIBLE_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("PATH", str(tmp_path / "bin"))
    monkeypatch.chdir(tmp_path)


def write(directory, files):
    """Write text or bytes to relative paths, and return the first file. Scripts become executable."""
    for name, content in files.items():
        path, raw = directory / name, content.encode() if isinstance(content, str) else content
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(raw)
        path.chmod(0o755 if raw.startswith(b"#!") else 0o644)
    return directory / next(iter(files))


def refusal(path):
    with pytest.raises(UsageError) as caught:
        find.open_inventory(path)
    return caught.value
