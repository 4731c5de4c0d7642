"""Journals, locks and records name their schema. Files without one still load, and newer versions are refused."""

import json
import shutil
from pathlib import Path

import pytest

from requorum.base.errors import UsageError
from requorum.hosts.connection import LocalConnection
from requorum.operations.support import records
from requorum.runs.state import journal, lock, takeover

SAVED = Path(__file__).parents[1] / "data" / "saved"


@pytest.fixture(params=["0.1.0", "0.2.0"])
def old_run(request, tmp_path, monkeypatch):
    monkeypatch.setenv("REQUORUM_STATE_DIR", str(tmp_path))
    run = json.loads((SAVED / request.param / "plan.json").read_text())["run"]
    shutil.copytree(SAVED / request.param, tmp_path / "runs" / run)
    return journal.load(run)


def test_lines_appended_to_an_old_journal_name_their_schema(old_run):
    old_run.write(journal.ROLLING_BACK, here_only=True)
    first, *_, last = map(json.loads, old_run.path.read_text().splitlines())
    assert (first.get("schema"), last["schema"]) == (None, "requorum/Journal/v1")
    reopened = journal.load(old_run.plan.run)
    assert (reopened.state, reopened.done) == (journal.ROLLING_BACK, old_run.done)


def test_newer_journal_schema_is_refused_and_not_treated_as_finished(old_run):
    assert takeover.state_on(LocalConnection(), old_run.directory) == journal.FINISHED
    with old_run.path.open("a") as file:
        file.write('{"schema": "requorum/Journal/v2"}\n')
    with pytest.raises(UsageError, match="Journal/v2"):
        journal.load(old_run.plan.run)
    assert takeover.state_on(LocalConnection(), old_run.directory) == ""


def test_a_record_opens_with_and_without_its_schema(old_run, tmp_path):
    records.archive(old_run)
    (path,) = tmp_path.glob("records/*/record.json")
    (row,), _ = records.archived_runs()
    stored = json.loads(path.read_text())
    assert stored.pop("schema") == "requorum/RunRecord/v1"
    path.write_text(json.dumps(stored))
    assert records.archived_runs() == ([row], [])
    path.write_text(json.dumps(stored | {"schema": "requorum/RunRecord/v2"}))
    rows, (fault,) = records.archived_runs()
    assert not rows
    assert "RunRecord/v2" in fault


def test_newer_lock_schema_is_refused(tmp_path):
    holder = lock.holder_record("r1", 1)
    assert holder["schema"] == "requorum/Lock/v1"
    (tmp_path / "lock.json").write_text(json.dumps(holder | {"schema": "requorum/Lock/v2"}))
    with pytest.raises(UsageError, match="Lock/v2"):
        lock.read_at(LocalConnection(), tmp_path / "lock.json")
