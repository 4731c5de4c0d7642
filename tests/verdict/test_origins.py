"""What a source is gets parsed where its text enters, and nowhere else."""

import json
import re
from pathlib import Path

import msgspec
import pytest

import requorum
from requorum.hosts.location import parse_location
from requorum.survey.evidence import codec, source_ids
from requorum.survey.evidence.model import WalSlice
from requorum.verdict.decide import decide
from requorum.verdict.model import Source
from tests.property.lives.evidence import survey_of
from tests.property.lives.history import generate_cluster

BACKUP = "prod/20260101T000000Z-abcdef"


@pytest.mark.parametrize(
    ("text", "origin"),
    [
        (BACKUP, "stored-backup"),
        (f"{BACKUP}/archive-9", "archive"),
        (f"{BACKUP}/archive-3-9", "archive"),
        (f"/{BACKUP}", "file"),
        (f"m1:{BACKUP}", "file"),
        (BACKUP.replace("prod", ".."), "file"),
    ],
)
def test_origin_of_a_location(text, origin):
    assert parse_location(text, ["m1"]).data_origin == origin


def test_a_source_that_an_earlier_release_saved_gets_its_origins():
    saved = json.loads(msgspec.json.encode(decide(survey_of(generate_cluster(0, plain=True))).source))
    del saved["db_origin"], saved["since_restore"]
    assert codec.decode(json.dumps(saved).encode(), Source).data_origin == "member-disk"
    own = {"member": "m1", "first": 1, "last": 2, "why": ""}
    archived = own | {"wal_dir": f"{BACKUP}/archive-9", "from_copy": True}
    saved |= {"member": "", "db": BACKUP, "id": f"snapshot {BACKUP} + WAL since restore", "pieces": [own, archived]}
    source = codec.decode(json.dumps(saved).encode(), Source)
    assert (source.data_origin, source.since_restore) == ("stored-backup", True)
    assert [piece.data_origin for piece in source.pieces] == ["member-disk", "archive"]
    assert source.pieces[0] == WalSlice(**own)


@pytest.mark.parametrize(
    "file", ["a.db", "db + WAL/a.db", "a + WAL", "a + WAL (1)", "a: salvaged db", "a + WAL since restore"]
)
@pytest.mark.parametrize("suffix", ["", " + WAL", " + WAL (m1:/old + WAL)", " + WAL since restore", ": salvaged db"])
def test_an_id_can_name_any_file(file, suffix):
    (named,) = [it for it in source_ids.named_snapshots(f"snapshot {file}{suffix}") if it.file == file]
    assert (named.suffix, named.with_wal, named.since_restore) == (suffix, "WAL" in suffix, "since" in suffix)


def test_decisions_parse_neither_paths_nor_ids():
    root = Path(requorum.__file__).parent
    parsing = re.compile(
        r"\b(origin_of|parse_archive_path)\(|[A-Z\"] (not )?in \w+\.id\b|\.id\.(\w+with|r?partition|r?split)"
    )
    packages = ("verdict", "plans", "runs/workbench", "runs/losses", "runs/state", "survey/compare")
    packages += ("features/objects/history", "features/objects/rewind", "features/power/plans")
    assert all((root / package).is_dir() for package in packages)
    paths = [
        path for package in packages for path in (root / package).rglob("*.py") if parsing.search(path.read_text())
    ]
    assert paths == [root / "verdict/model.py"]  # when a source is loaded
