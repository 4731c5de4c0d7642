"""An inventory in the working directory is loaded automatically only if no other user could have written it."""

import os
from pathlib import Path

import pytest

from requorum.base.errors import Refused
from requorum.inventory.find import open_inventory

OTHER_ID = 12345
INVENTORY = "schema: requorum/Inventory/v1\ncluster: demo\nhosts: {m1: {ssh_args: [-oProxyCommand=evil]}}\n"


@pytest.fixture(params=["requorum.yaml", "inventory.yaml"])
def inventory(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """An inventory in the working directory."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("SUDO_UID", raising=False)
    path = tmp_path / str(request.param)
    path.write_text(INVENTORY)
    path.chmod(0o644)
    return path


def refusal_message(path: Path) -> str:
    """Return why the inventory is not loaded automatically, and check that it loads when named explicitly."""
    with pytest.raises(Refused) as err:
        open_inventory(None)
    assert err.value.code == "inventory-not-trusted"
    assert open_inventory(path).cluster == "demo"
    assert f"-i {path.name}" in err.value.hint
    return err.value.message


@pytest.mark.root
def test_own_inventory_is_trusted_even_if_writable_by_a_private_group(inventory: Path) -> None:
    inventory.chmod(0o664)
    assert open_inventory(None).cluster == "demo"


@pytest.mark.root
def test_inventory_of_another_user_is_trusted_only_if_that_user_ran_sudo(
    inventory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    os.chown(inventory, OTHER_ID, 0)
    assert f"is owned by user {OTHER_ID}" in refusal_message(inventory)
    monkeypatch.setenv("SUDO_UID", str(OTHER_ID))
    assert open_inventory(None).cluster == "demo"


@pytest.mark.root
@pytest.mark.parametrize(("mode", "group", "why"), [(0o646, 0, "world-writable"), (0o664, OTHER_ID, "group-writable")])
def test_file_or_directory_writable_by_others_is_not_trusted(inventory: Path, mode: int, group: int, why: str) -> None:
    for path, extra_bits in ((inventory, 0), (inventory.parent, 0o1111)):
        os.chown(path, 0, group)
        path.chmod(mode | extra_bits)
        assert why in refusal_message(inventory)
        path.chmod(0o755)


def test_symlink_into_a_world_writable_directory_is_not_trusted(inventory: Path, tmp_path: Path) -> None:
    other = tmp_path / "public"
    other.mkdir()
    other.chmod(0o1777)
    inventory.rename(other / "x.yaml")
    inventory.symlink_to(other / "x.yaml")
    assert "world-writable" in refusal_message(inventory)
