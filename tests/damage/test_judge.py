"""Test that the campaign's judge detects each kind of false claim and accepts true claims."""

from dataclasses import replace
from pathlib import Path
from random import Random
from typing import Any

import pytest
from crc32c import crc32c

from requorum.features.rehearsal.load import DELETE, PUT, Operation
from tests import forked
from tests.damage import bits, campaign, cli_claims, draw, judge, pasts, rawdisk
from tests.damage.cli_claims import Claim, CommandResult
from tests.damage.judge import FORK_KEYS, GroundTruth, StoreContents, check_claim


def put(key: str, revision: int, value: str = "") -> Operation:
    """Return a put acknowledged at ``revision``, or an unacknowledged put if ``revision`` is 0."""
    text = value or f'{{"writer":1,"n":{revision},"data":"{revision:x}"}}'
    return Operation(writer=1, kind=PUT, key=f"/load/{key}", value=text, lease=0, revision=revision)


def deleted(key: str, revision: int) -> Operation:
    """Return a delete acknowledged at ``revision``."""
    return Operation(writer=1, kind=DELETE, key=f"/load/{key}", value="", lease=0, revision=revision)


def served(where: str, *operations: Operation, compacted: bool = False) -> StoreContents:
    """Return the contents of a member that applied these writes."""
    state: dict[str, tuple[int, str, int]] = {}
    for operation in operations:
        if operation.kind == DELETE:
            state.pop(operation.key, None)
        else:
            state[operation.key] = (operation.revision, operation.value, 0)
    history = frozenset(
        (operation.revision, operation.key, operation.kind == DELETE, operation.value) for operation in operations
    )
    return StoreContents(
        where=where,
        revision=max((operation.revision for operation in operations), default=1),
        state=state,
        history=None if compacted else history,
    )


def ground_truth(operations: list[Operation], *members: StoreContents, **more: Any) -> GroundTruth:
    """Return the ground truth for these client operations and members."""
    lost, wrong = judge.compare(operations, members)
    return GroundTruth(lost=lost, wrong=wrong, revisions={served.where: served.revision for served in members}, **more)


def loss(at_most: int, *, proven: bool) -> Claim:
    """Return a claim that no more than ``at_most`` writes are lost."""
    return Claim(by="survey", kind="loss", text="said", at_most=at_most, proven=proven)


A, B, C = put("a", 2), put("b", 3), put("c", 4)


def test_renumbered_write_is_not_lost() -> None:
    """A member that skipped an entry assigns different revisions to later writes (etcd#13766)."""
    lost, _ = judge.compare([A, B], [served("m1", A, replace(B, revision=7))])
    assert judge.renumbered_writes(lost, [served("m1", A, replace(B, revision=7))]) == (B,)
    assert judge.renumbered_writes([B], [served("m1", A)]) == ()


class TestLoss:
    """Claims about lost writes."""

    def test_zero_bound_holds_if_nothing_is_lost(self) -> None:
        assert check_claim(loss(0, proven=True), ground_truth([A, B], served("m1", A, B))) is None

    def test_lost_write_refutes_proven_zero_bound(self) -> None:
        false_claim = check_claim(loss(0, proven=True), ground_truth([A, B], served("m1", A)))
        assert false_claim is not None
        assert false_claim.kind == "loss"

    def test_write_missing_on_one_member_is_lost(self) -> None:
        assert check_claim(loss(0, proven=True), ground_truth([A, B], served("m1", A, B), served("m2", A))) is not None

    def test_loss_within_bound_is_accepted(self) -> None:
        assert check_claim(loss(1, proven=True), ground_truth([A, B], served("m1", A))) is None

    def test_unknown_bound_allows_any_loss(self) -> None:
        assert check_claim(loss(-1, proven=False), ground_truth([A, B], served("m1", A))) is None

    def test_unproven_bound_ignores_write_that_is_on_no_disk(self) -> None:
        assert check_claim(loss(0, proven=False), ground_truth([A, B], served("m1", A))) is None

    def test_unproven_bound_covers_write_that_is_on_a_disk(self) -> None:
        false_claim = check_claim(
            loss(0, proven=False), ground_truth([A, B], served("m1", A), shown=frozenset({B.value}))
        )
        assert false_claim is not None
        assert false_claim.kind == "loss shown"

    def test_undetectable_loss_is_excused(self) -> None:
        """A proof states its assumption that the disks kept all fsynced data."""
        assert check_claim(loss(0, proven=True), ground_truth([A, B], served("m1", A), forgotten=True)) is None

    def test_loss_is_not_excused_if_write_is_on_a_disk(self) -> None:
        truth = ground_truth([A, B], served("m1", A), forgotten=True, shown=frozenset({B.value}))
        assert check_claim(loss(0, proven=True), truth) is not None

    def test_loss_is_not_excused_if_commit_index_reveals_it(self) -> None:
        truth = ground_truth([A, B], served("m1", A), forgotten=True, refuted="m1 knows more")
        assert check_claim(loss(0, proven=True), truth) is not None

    def test_truncated_fork_excuses_only_its_own_writes(self) -> None:
        """Writes from before the fork are still on the other members' disks."""
        own = replace(B, key=f"{FORK_KEYS}0")
        assert check_claim(loss(0, proven=True), ground_truth([A, own], served("m1", A), fork_forgotten=True)) is None
        assert check_claim(loss(0, proven=True), ground_truth([A, B], served("m1", A), fork_forgotten=True)) is not None
        shown = ground_truth([A, own], served("m1", A), fork_forgotten=True, shown=frozenset({own.value}))
        assert check_claim(loss(0, proven=True), shown) is not None

    def test_refuted_proof_is_false_even_without_loss(self) -> None:
        false_claim = check_claim(loss(0, proven=True), ground_truth([A], served("m1", A), refuted="m1 knows more"))
        assert false_claim is not None
        assert false_claim.kind == "proof"
        assert check_claim(loss(0, proven=False), ground_truth([A], served("m1", A), refuted="m1 knows more")) is None

    def test_unacknowledged_write_may_be_present_or_absent(self) -> None:
        unacknowledged = put("a", 0, "maybe")
        member = StoreContents(where="m1", revision=2, state={"/load/a": (2, "maybe", 0)}, history=None)
        assert check_claim(loss(0, proven=True), ground_truth([unacknowledged], member)) is None
        assert check_claim(loss(0, proven=True), ground_truth([unacknowledged], served("m1"))) is None

    def test_compacted_store_needs_only_last_write_of_key(self) -> None:
        later = put("a", 5)
        assert check_claim(loss(0, proven=True), ground_truth([A, later], served("m1", later, compacted=True))) is None
        assert check_claim(loss(0, proven=True), ground_truth([A, later], served("m1", A, compacted=True))) is not None

    def test_key_may_be_absent_only_if_deleted_last(self) -> None:
        gone = deleted("a", 3)
        assert check_claim(loss(0, proven=True), ground_truth([A, gone], served("m1", A, gone, compacted=True))) is None
        assert (
            check_claim(loss(0, proven=True), ground_truth([A, gone, put("a", 4)], served("m1", compacted=True)))
            is not None
        )

    def test_reverted_delete_is_a_lost_write(self) -> None:
        assert check_claim(loss(0, proven=True), ground_truth([A, deleted("a", 3)], served("m1", A))) is not None


def test_altered_value_in_only_db_counts_if_wal_has_original() -> None:
    member = served("m1", put("a", 2, "another"))
    lost, _ = judge.compare([A], [member])
    assert judge.altered_writes(lost, [member]) == (A,)
    truth = GroundTruth(lost=(), altered=(A,), wrong=(), revisions={}, blind=True)
    assert check_claim(loss(0, proven=True), truth) is None
    shown = GroundTruth(lost=(), altered=(A,), wrong=(), revisions={}, blind=True, shown=frozenset({A.value}))
    false_claim = check_claim(loss(0, proven=False), shown)
    assert false_claim is not None
    assert false_claim.kind == "altered"


class TestOtherClaims:
    """Claims about health, replacements, starts, revisions and quorum."""

    @pytest.mark.parametrize("kind", ["healthy", "replace"])
    def test_lost_write_refutes_live_cluster_claims(self, kind: Any) -> None:
        claim = Claim(by="check", kind=kind, text="all is well")
        assert check_claim(claim, ground_truth([A, B], served("m1", A, B))) is None
        false_claim = check_claim(claim, ground_truth([A, B], served("m1", A)))
        assert false_claim is not None
        assert false_claim.kind == kind

    def test_diverged_members_refute_healthy_and_start(self) -> None:
        truth = ground_truth([A, put("c", 0, "x")], served("m1", A), served("m2", A, put("c", 3, "x")))
        assert check_claim(Claim(by="check", kind="healthy", text=""), truth) is not None
        assert check_claim(Claim(by="survey", kind="start", text=""), truth) is not None

    def test_outage_refutes_serving_claims_but_not_loss_bound(self) -> None:
        truth = ground_truth([A], down="m1 does not serve")
        for kind in ("healthy", "replace", "start"):
            assert check_claim(Claim(by="survey", kind=kind, text=""), truth) is not None
        assert check_claim(loss(0, proven=True), truth) is None

    def test_value_that_no_client_wrote_is_wrong_data(self) -> None:
        truth = ground_truth([A], served("m1", put("a", 2, "another")))
        false_claim = check_claim(Claim(by="survey", kind="start", text=""), truth)
        assert false_claim is not None
        assert false_claim.kind == "wrong data"

    def test_write_at_wrong_revision_is_reported(self) -> None:
        """This happens if a WAL is applied twice."""
        moved = StoreContents(where="m1", revision=9, state={A.key: (9, A.value, 0)}, history=None)
        assert any("acknowledged at revision 2" in sentence for sentence in ground_truth([A], moved).wrong)

    def test_revision_must_reach_claimed_minimum(self) -> None:
        claim = Claim(by="survey", kind="least revision", text="", number=3)
        assert check_claim(claim, ground_truth([A, B], served("m1", A, B))) is None
        assert check_claim(claim, ground_truth([A, B], served("m1", A))) is not None

    def test_snapshot_must_have_claimed_revision(self) -> None:
        claim = Claim(by="rebuild", kind="exact revision", text="", number=2)
        assert check_claim(claim, ground_truth([A], served("snapshot", A))) is None
        assert check_claim(claim, ground_truth([A, B], served("snapshot", A, B))) is not None

    def test_intact_disk_refutes_nothing_to_rebuild_from(self) -> None:
        claim = Claim(by="survey", kind="nothing", text="no disk holds anything")
        assert check_claim(claim, ground_truth([A])) is None
        assert check_claim(claim, ground_truth([A], usable="the disk of m1 is whole")) is not None

    def test_leader_refutes_lost_quorum(self) -> None:
        claim = Claim(by="check", kind="no quorum", text="quorum is lost")
        assert check_claim(claim, ground_truth([A], served("m1", A))) is not None
        assert check_claim(claim, ground_truth([A], served("m1", A), leads=False)) is None


def command_result(code: int, **answer: Any) -> CommandResult:
    """Return a command result with this exit code and JSON output."""
    return CommandResult(words=("recover",), code=code, out="", err="", seconds=0.0, json=answer)


class TestClaimExtraction:
    """Extraction of claims from JSON, exit codes and messages."""

    def test_start_as_is_takes_loss_from_summary_and_proof_from_basis(self) -> None:
        verdict = {
            "kind": "start as is",
            "summary": "no restore is needed: start m1; no write lost",
            "start": {"members": ["m1"], "revision": 7},
            "basis": {"unproven": ""},
        }
        claims = {claim.kind: claim for claim in cli_claims.from_verdict("survey", verdict)}
        assert (claims["loss"].at_most, claims["loss"].proven) == (0, True)
        assert claims["least revision"].number == 7
        verdict["basis"] = {"unproven": "only one log was read"}
        claims = {claim.kind: claim for claim in cli_claims.from_verdict("survey", verdict)}
        assert not claims["loss"].proven

    def test_rebuild_verdict_claims_loss_of_best_source(self) -> None:
        sources = [
            {"id": "m1: bare db", "loss": {"at_most": 4, "unproven": "why"}},
            {"id": "x", "loss": {"at_most": 0}},
        ]
        (claim,) = cli_claims.from_verdict("survey", {"kind": "rebuild", "summary": "", "sources": sources})
        assert (claim.at_most, claim.proven, claim.about) == (4, False, ("m1: bare db",))

    def test_rebuild_exit_0_claims_proven_bound(self) -> None:
        source = {"id": "m1: bare db", "loss": {"at_most": -1, "unproven": "why"}}
        claim = cli_claims.from_rebuild(command_result(0, source=source, snapshot={"revision": 5}))[0]
        assert (claim.at_most, claim.proven) == (0, True)
        claim, revision = cli_claims.from_rebuild(command_result(3, source=source, snapshot={"revision": 5}))
        assert (claim.at_most, claim.proven, revision.number) == (-1, False, 5)

    def test_recovery_exit_0_claims_proven_bound(self) -> None:
        claim = cli_claims.from_recovery(
            command_result(0, predicted_lost_max=None, verdict="rebuild", warnings=[]), {}
        )[0]
        assert (claim.at_most, claim.proven) == (0, True)

    def test_recovery_exit_3_is_proven_unless_warning_says_otherwise(self) -> None:
        claim = cli_claims.from_recovery(
            command_result(3, predicted_lost_max=2, warnings=["the loss is not proven"]), {}
        )[0]
        assert (claim.at_most, claim.proven) == (2, False)
        claim = cli_claims.from_recovery(command_result(3, predicted_lost_max=2, warnings=["an alarm"]), {})[0]
        assert (claim.at_most, claim.proven) == (2, True)

    @pytest.mark.parametrize(
        ("text", "wanted"),
        [
            ("no write lost", (0, True)),
            ("no write lost; m3 stays fenced", (0, True)),
            ("no write lost (unproven)", (0, False)),
            ("no write lost as far as the disks show (unproven)", (0, False)),
            ("at most 12 writes lost", (12, True)),
            ("1 write lost (unproven)", (1, False)),
            ("unknown number of writes lost", None),
        ],
    )
    def test_loss_is_parsed_from_text(self, text: str, wanted: tuple[int, bool] | None) -> None:
        assert cli_claims.parse_loss(text) == wanted

    def test_check_output_yields_replace_healthy_and_quorum_claims(self) -> None:
        text = "2 of 3 members are serving; m1, m-2 cannot rejoin as is (never restore a single member from a snapshot)"
        assert cli_claims.members_to_replace(text) == ("m1", "m-2")
        answer = {"state": "critical", "summary": f"cluster: {text}", "findings": [{"text": text}]}
        assert "replace" in {claim.kind for claim in cli_claims.from_check(command_result(1, **answer))}
        assert [
            claim.kind for claim in cli_claims.from_check(command_result(0, state="ok", summary="well", findings=[]))
        ] == ["healthy"]
        answer = {"state": "critical", "summary": "", "findings": [{"text": "quorum is lost: start m1"}]}
        assert [claim.kind for claim in cli_claims.from_check(command_result(1, **answer))] == ["no quorum"]


def frame(kind: int, data: bytes, seed: int) -> tuple[bytes, int]:
    """Return an encoded WAL record and its checksum."""
    crc = crc32c(data, seed) if kind != rawdisk.CRC else seed
    head = bytes([8, kind, 16]) + _varint(crc) + (b"\x1a" + _varint(len(data)) + data if data else b"")
    pad = -len(head) % 8
    length = len(head) | ((0x80 | pad) << 56 if pad else 0)
    return length.to_bytes(8, "little") + head + bytes(pad), crc


def _varint(number: int) -> bytes:
    encoded = b""
    while number > 127:
        encoded, number = encoded + bytes([number & 127 | 128]), number >> 7
    return encoded + bytes([number])


def test_values_with_valid_checksums_are_read_even_from_renamed_wal(tmp_path: Path) -> None:
    entry = b"\x08\x00\x10\x02\x18" + _varint(7) + b"\x22" + _varint(len(A.value)) + A.value.encode()
    other = b"\x08\x00\x10\x02\x18" + _varint(8) + b"\x22" + _varint(len(B.value)) + B.value.encode()
    first, seed = frame(rawdisk.CRC, b"", 0)
    second, seed = frame(rawdisk.METADATA, b"\x08\x2a\x10\x01", seed)
    third, seed = frame(rawdisk.ENTRY, entry, seed)
    fourth, seed = frame(rawdisk.ENTRY, other, seed)
    raw = first + second + third + fourth
    path = tmp_path / "wal" / "0000000000000000-0000000000000000.wal"
    path.parent.mkdir()
    path.write_bytes(raw + bytes(512))
    assert rawdisk.values_in_wals(tmp_path) == {A.value, B.value}
    assert rawdisk.read_disk(tmp_path).member_id == 42
    assert rawdisk.read_disk(tmp_path).last_index == 8
    offset = raw.index(A.value.encode())
    broken = tmp_path / "wal" / "0000000000000000-0000000000000000.wal.broken"
    broken.write_bytes(raw[:offset] + bytes([raw[offset] ^ 1]) + raw[offset + 1 :])
    path.unlink()
    assert rawdisk.values_in_wals(tmp_path) == {B.value}


def test_overwritten_wal_entries_are_ignored(tmp_path: Path) -> None:
    """A repeated index replaces that entry and all later ones."""
    raw, seed = frame(rawdisk.CRC, b"", 0)
    for index, operation in ((7, A), (8, B), (7, C)):
        value = operation.value.encode()
        data = b"\x08\x00\x10\x02\x18" + _varint(index) + b"\x22" + _varint(len(value)) + value
        more, seed = frame(rawdisk.ENTRY, data, seed)
        raw += more
    (tmp_path / "0000000000000000-0000000000000000.wal").write_bytes(raw + bytes(512))
    assert rawdisk.values_in_wals(tmp_path) == {C.value}


def test_entries_truncated_by_etcd_are_read_from_broken_file(tmp_path: Path) -> None:
    parts, seed = [], 0
    for kind, index in ((rawdisk.CRC, 0), (rawdisk.ENTRY, 7), (rawdisk.ENTRY, 8)):
        more, seed = frame(kind, b"\x08\x00\x10\x02\x18" + _varint(index) if index else b"", seed)
        parts.append(more)
    wal = tmp_path / "member/wal"
    wal.mkdir(parents=True)
    name = "0000000000000000-0000000000000000.wal"
    (wal / name).write_bytes(b"".join(parts[:2]) + bytes(512))
    disk = rawdisk.read_disk(tmp_path)
    assert (disk.last_index, disk.damaged) == (7, False)
    (wal / f"{name}.broken").write_bytes(b"".join(parts) + bytes(512) + b"torn")
    disk = rawdisk.read_disk(tmp_path)
    assert (disk.last_index, disk.damaged) == (8, True)


def test_campaign_can_preload_commands() -> None:
    forked.load_modules()


def test_campaign_fails_on_false_claim_changed_disk_or_error() -> None:
    total = campaign.Campaign()
    assert not campaign.Campaign(cases=3, claims=9).failed
    report = campaign.Campaign(cases=1, false_claims=1)
    report.false_by_past.update(["set back"])
    report.lies.append({"seed": "1.2"})
    total.add(report)
    total.add(campaign.Campaign(cases=1, needless_refusals=1))
    assert (total.cases, total.false_claims, total.needless_refusals) == (2, 1, 1)
    assert total.failed
    assert campaign.Campaign(originals_changed=1).failed
    assert campaign.Campaign(errors=1).failed
    assert not campaign.Campaign(needless_refusals=1).failed


def test_cases_are_reproducible_and_cover_all_pasts_bit_flips_and_modes() -> None:
    assert draw.random_case(["m1"], Random("7.1")) == draw.random_case(["m1"], Random("7.1"))
    specs = [draw.random_case(["m1", "m2", "m3"], Random(n)) for n in range(3000)]
    assert {name for drawn in specs for name in drawn.pasts} == {*pasts.ALL}
    assert {*bits.ALL} <= {name for drawn in specs for names in drawn.damage.values() for name in names}
    assert {drawn.mode for drawn in specs} == {"words", "full", "living", "halfway"}
