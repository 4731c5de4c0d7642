import pytest

from .hanging import SSH, HangingFleet, install_ssh


@pytest.fixture(autouse=True)
def state(tmp_path, monkeypatch):
    monkeypatch.setenv("REQUORUM_STATE_DIR", str(tmp_path / "state"))
    return tmp_path / "state"


@pytest.fixture
def hanging(tmp_path, monkeypatch):
    install_ssh(tmp_path, SSH, monkeypatch)
    fleet = HangingFleet(tmp_path)
    yield fleet
    fleet.release()
