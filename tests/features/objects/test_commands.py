"""``diff``, ``history`` and ``extract`` on the files that a real API server wrote."""

import base64
import json
import random
import shutil

import pytest
from ruamel.yaml import YAML

from lab.programs import run
from lab.tools import etcds, packers
from requorum.base.serialization import yaml_writer
from requorum.features.rehearsal import wreck
from tests.cli.process import Requorum
from tests.fixtures import kubernetes

ENCODED = base64.b64encode(kubernetes.PASSWORD.encode()).decode()
DECRYPT = ("--encryption-config", kubernetes.ENCRYPTION)
AWKWARD = ["on", "y", "No", "1e3", "0o7", "0x1F", "1_0", "1:30", "2026-01-01", "~", "null", ".inf", "<<", "=", "", "a"]
AWKWARD += [" ", "\n", "\n", "\t", "\r", "---", "#", ": ", "- ", '"', "\\", "\x1b", "\x85", "\u2028", "\ufeff", "中😀"]


def awkward_strings(count):
    rng = random.Random(1)
    return [*AWKWARD, *("".join(rng.choices(AWKWARD, k=rng.randint(2, 5))) for _ in range(count))]


def codes(report):
    return {reason["code"] for reason in report["warning_reasons"]}


def titles(items):
    return [f"{item['kind']}/{item['metadata']['name']}" for item in items]


@pytest.fixture(scope="module")
def stored(tmp_path_factory):
    root = tmp_path_factory.mktemp("stored")
    files, before = kubernetes.unpack(root), wreck.fingerprint(root)
    yield files
    assert wreck.fingerprint(root) == before


@pytest.fixture
def requorum(tmp_path):
    yield Requorum(tmp_path, in_process=True)
    assert not [*tmp_path.glob("unpacked/backup-*")]


@pytest.mark.parametrize("version", ["1.1", "1.2"])
def test_yaml_reads_back_exactly(version):
    value = {text: [text, {"k": text}, [text]] for text in awkward_strings(200)}
    value["k" * 2000] = [0, 1e20, 1.5e-9, 2**63 - 1, False, None, {}, [], [[]]]
    lines = [*yaml_writer.object_lines(value)]
    assert all(map(str.isprintable, lines))
    assert YAML(typ="safe", pure=True).load("\n".join([f"%YAML {version}", "---", *lines, ""])) == value


@pytest.mark.slow
def test_diff_matches_what_etcd_served(stored, requorum, tmp_path):
    old, new = stored.values["created"], stored.values["encrypted"]
    report = requorum.json("diff", stored.snapshot, shutil.make_archive(tmp_path / "m1", "gztar", stored.compacted))
    assert {item["object"]["key"].encode(): item["change"] for item in report["changes"]} == {
        key: "created" if key not in old else "changed" if key in new else "deleted"
        for key in old | new
        if old.get(key) != new.get(key)
    }
    assert report["counts"]["Deployment"] == {"created": 0, "changed": 0, "deleted": 2}
    assert "no differences" in requorum("diff", stored.data_dir, stored.compacted / "member", code=0).out


def test_secrets_appear_only_on_request(stored, requorum):
    for words, code in (
        (("diff", stored.snapshot, stored.compacted, "--unified"), 0),
        (("extract", stored.compacted, "--deleted"), 3),
        (("extract", stored.compacted, "secret/vault", "-o", "json"), 3),
    ):
        result = requorum(*words, *DECRYPT, code=code)
        assert not any(secret in result.out + result.err for secret in (ENCODED, kubernetes.PASSWORD))
        assert ENCODED in requorum(*words, *DECRYPT, "--show-secrets", code=(0, 3)).out
    assert YAML().load(requorum("extract", stored.snapshot, "secret/tls", code=3).out) is None
    assert codes(requorum.json("extract", stored.compacted, "cm/vault", code=3)) == {"object-unreadable"}


def test_deleted_namespace_is_found_after_compaction(stored, requorum):
    words = stored.compacted, "--deleted", "-n", "shop"
    (burst,) = requorum.json("history", *words)["bursts"]
    assert stored.revisions["changed"] <= burst["before"] < burst["first"]
    assert "Widget shop/gear" in requorum("history", *words, code=0).out
    for more in ((), ("--at", burst["before"])):
        items = [*YAML().load_all(requorum("extract", *words, *more, "--show-secrets", code=0).out)]
        assert " ".join(titles(items)) == (
            "Namespace/shop Secret/tls ConfigMap/settings Service/web Deployment/idle Deployment/web Widget/gear"
        )
        assert (items[2]["data"]["color"], items[4]["spec"]["replicas"]) == ("blue", 0)
    named = requorum.json("extract", stored.compacted, "wd/gear", "--deleted")
    assert titles(named["items"]) == ["Namespace/shop", "Widget/gear"]


def test_generated_objects_are_a_warning_only_if_nothing_replaces_them(stored, requorum):
    report = requorum.json("extract", stored.compacted, "--deleted", code=3)
    assert codes(report) == {"secret-hidden"}
    assert "ConfigMap shop/kube-root-ca.crt" in report["generated"]
    for words in ((stored.snapshot, "pods"), (stored.compacted, "pods", "--deleted")):
        assert codes(requorum.json("extract", *words, code=3)) == {"object-left-out"}
    assert requorum.json("extract", stored.snapshot, "crd/widgets.example.com")["notes"]


def test_compacted_db_points_to_its_wal(stored, requorum):
    assert "no WAL was read" in requorum("history", stored.compacted / "member/snap/db", "--deleted", code=0).out


def test_damaged_db_gives_a_warning_or_the_same_objects(stored, requorum, tmp_path):
    intact, rng = stored.snapshot.read_bytes()[:-32], random.Random(1)
    expected = requorum.json("extract", stored.snapshot, "--prefix", "/registry/deployments")["items"]
    for page in rng.sample(range(2, len(intact) // 4096), 6):
        for rest in (b"", rng.randbytes(4096) + intact[(page + 1) * 4096 :]):
            (tmp_path / "db").write_bytes(intact[: page * 4096] + rest)
            result = requorum("extract", tmp_path / "db", "deploy", code=(0, 1, 2, 3))
            assert result.code or [*YAML().load_all(result.out)] == expected
            assert result.code != 2 or "damaged" in result.err
            assert ENCODED not in requorum("diff", stored.snapshot, tmp_path / "db", "-p", code=(0, 1, 3)).out


def test_wrong_checksum_and_lost_meta_page_are_reported(stored, requorum, tmp_path):
    intact = stored.snapshot.read_bytes()
    for damaged in (intact.replace(b"web:1", b"web:2"), bytes(4096) + intact[4096:-32]):
        (tmp_path / "db").write_bytes(damaged)
        assert "history-incomplete" in codes(requorum.json("extract", tmp_path / "db", "deploy/web", code=3))


def test_old_version_comes_from_the_wal_or_a_backup(stored, requorum):
    db, wal = stored.compacted / "member/snap/db", stored.compacted / "member/wal"
    versions = requorum.json("history", db, "cm/settings", "--wal-dir", wal)["versions"]
    assert [item["change"] for item in versions] == ["created", "changed", "deleted"]
    assert "color: red" in requorum("extract", wal, "cm/settings", "--at", versions[0]["revision"], code=0).out
    words = db, "cm/settings", "--snapshot", stored.snapshot
    assert "<=" in requorum("history", *words, code=3).out
    assert "unknown revisions" in requorum("history", *words, "--deleted", code=3).out
    for more in (["--deleted"], ["--at", stored.revisions["changed"]]):
        assert "object-uncertain" in codes(requorum.json("extract", *words, *more, code=3))


@pytest.mark.parametrize(
    ("words", "hint"),
    [
        ("deploymnet/web", "deployment"),
        ("deploy/wbe", "web"),
        ("-n shpo", "shop"),
        ("deploy/web -n default", "shop"),
        ("deploy/shop/web", "-n"),
        ("deploy/web", "--deleted"),
        ("svc/kubernetes --deleted", "omit"),
        ("sa/default", "-n"),
        ("/registry/secrets", "--prefix"),
        ("--prefix /regsitry", "/registry"),
        ("-n shop --at 99999", "newer"),
        ("-n shop --deleted --at 132", "--at 1"),
        ("--deleted --namespace=", "omit"),
        ("", "KIND/NAME"),
    ],
)
def test_mistake_gets_a_hint(stored, requorum, words, hint):
    result = requorum("extract", stored.data_dir, *words.split(), code=2)
    assert hint in result.hint
    assert not result.out


def test_unusable_source_is_an_error(requorum, tmp_path):
    (tmp_path / "text").write_text(json.dumps(AWKWARD))
    (tmp_path / "empty").mkdir()
    for source in ("live", "lvie", "81", "latest", "m1:/data", "m1: bare db", "", tmp_path, "text", "empty"):
        assert not requorum("history", source, code=(1, 2)).out


@pytest.mark.slow
def test_encrypted_snapshot_needs_its_identity(stored, requorum, tmp_path):
    key = packers.prepare(tmp_path)
    packers.shell(tmp_path, f"zstd -c {stored.snapshot} | age -e -i key > backup.age")
    words = "diff", stored.snapshot, tmp_path / "backup.age"
    assert "--identity" in requorum(*words, code=1).err
    assert requorum.json(*words, "--identity", key)["changes"] == []


@pytest.mark.etcd
def test_revision_that_a_restore_skipped_is_not_passed_off_as_known(stored, requorum, tmp_path):
    restored, at = tmp_path / "restored", stored.revisions["created"]
    bump = "--bump-revision=1000000000", "--mark-compacted"
    run(
        [
            etcds.directory_for(etcds.STABLE) / "etcdutl",
            "snapshot",
            "restore",
            stored.snapshot,
            "--data-dir",
            restored,
            *bump,
        ]
    )
    assert codes(requorum.json("extract", restored, "cm/settings", "--at", at + 500, code=3)) == {"history-incomplete"}
    requorum("extract", restored, "cm/settings", "--at", at, code=0)
    requorum("extract", restored, "cm/settings", code=0)


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        (["deploy", "web"], ["Deployment/web"]),
        (["deploy/web", "cm/settings"], ["ConfigMap/settings", "Deployment/web"]),
        (["namespace", "shop", "-A"], ["Namespace/shop"]),
    ],
)
def test_objects_are_named_as_in_kubectl(stored, requorum, words, expected):
    assert titles(requorum.json("extract", stored.snapshot, *words)["items"]) == expected


def test_kinds_are_combined_and_filtered_as_in_kubectl(stored, requorum):
    def found(*words):
        versions = requorum.json("history", stored.snapshot, "-n", "shop", *words)["versions"]
        return {(item["object"]["kind"], item["object"]["name"]) for item in versions}

    both = found("deploy,svc")
    assert {kind for kind, _ in both} == {"Deployment", "Service"}
    assert both < found("all") < found()
    assert found("-l", "app=web") | found("-l", "app!=web") == found()
    assert found("-l", "app=web") < found()
    assert "found no object of the kind" in requorum("history", stored.snapshot, "deploy,scv", code=2).err
