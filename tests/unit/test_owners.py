"""An inventory that lies here is taken by default only where nobody else could have written it."""

import os
from pathlib import Path

import pytest

from requorum.errors import Refused
from requorum.inventory.find import open_inventory

SOMEBODY = 12345
INVENTORY = "schema: requorum/Inventory/v1\ncluster: demo\nhosts: {m1: {ssh_args: [-oProxyCommand=evil]}}\n"


@pytest.fixture(params=["requorum.yaml", "inventory.yaml"])
def here(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """An inventory in the current folder."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("SUDO_UID", raising=False)
    made = tmp_path / str(request.param)
    made.write_text(INVENTORY)
    made.chmod(0o644)
    return made


def refused(path: Path) -> str:
    """Why it is not taken; it is when it is named."""
    with pytest.raises(Refused) as err:
        open_inventory(None)
    assert err.value.code == "inventory-not-trusted"
    assert open_inventory(path).cluster == "demo"
    assert f"-i {path.name}" in err.value.hint
    return err.value.message


@pytest.mark.root
def test_the_operators_own(here: Path) -> None:
    """Root's own, also where root's private group may write."""
    here.chmod(0o664)
    assert open_inventory(None).cluster == "demo"


@pytest.mark.root
def test_of_somebody_else(here: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Another user's; it is the operator's own where they became root by sudo."""
    os.chown(here, SOMEBODY, 0)
    assert f"is owned by user {SOMEBODY}" in refused(here)
    monkeypatch.setenv("SUDO_UID", str(SOMEBODY))
    assert open_inventory(None).cluster == "demo"


@pytest.mark.root
@pytest.mark.parametrize(("mode", "group", "why"), [(0o646, 0, "world-writable"), (0o664, SOMEBODY, "group-writable")])
def test_written_by_others(here: Path, mode: int, group: int, why: str) -> None:
    """The file, or the folder in which it could be replaced."""
    for path, more in ((here, 0), (here.parent, 0o1111)):
        os.chown(path, 0, group)
        path.chmod(mode | more)
        assert why in refused(here)
        path.chmod(0o755)


def test_a_link(here: Path, tmp_path: Path) -> None:
    """Where it leads counts as well."""
    other = tmp_path / "public"
    other.mkdir()
    other.chmod(0o1777)
    here.rename(other / "x.yaml")
    here.symlink_to(other / "x.yaml")
    assert "world-writable" in refused(here)
