"""Member identity: shared disks, copied disks and changed peer URLs."""

import dataclasses

import pytest

from requorum.base.errors import Refused
from requorum.plans.recover import make_plan
from requorum.survey.evidence.leftovers import LeftoverDir, Leftovers
from requorum.survey.evidence.model import LogEvidence, MemberConfig, MemberEvidence, Unknown
from requorum.verdict import model
from requorum.verdict.cluster.identity import identify_members
from requorum.verdict.decide import decide
from tests.helpers.evidence import CLUSTER, alive, db, finding_codes, log, member, peers, sound, survey

PEERS = peers(1, 2, 3)


def with_peers(surveyed: MemberEvidence) -> MemberEvidence:
    """Add the member list to the WAL, as if the WAL reached back to its first entry."""
    assert isinstance(surveyed.log, LogEvidence)
    return dataclasses.replace(surveyed, log=dataclasses.replace(surveyed.log, peers=PEERS))


def copied(number: int, of: int) -> MemberEvidence:
    """Return a member whose disk is a copy of the disk of member ``of``."""
    return with_peers(dataclasses.replace(member(number, db(90), log(of, 100))))


def without_config(surveyed: MemberEvidence) -> MemberEvidence:
    """Remove the configuration, as for a data dir that was copied off its host."""
    return dataclasses.replace(surveyed, config=Unknown(code="skipped", unknown="only the data dir was surveyed"))


def test_disk_surveyed_under_two_names_counts_once() -> None:
    surveyed = dataclasses.replace(sound(1), disk=("boot:1:7",))
    alias = dataclasses.replace(sound(1), name="m1-again", disk=("boot:1:7",))
    verdict = decide(survey(surveyed, alias))
    assert identify_members(survey(surveyed, alias)).same_disk == {"m1-again": "m1"}
    assert verdict.basis is not None
    assert verdict.basis.read == 1
    assert verdict.kind == model.REBUILD
    assert verdict.basis.unproven_code == "too-few-wals"


def test_disk_surveyed_twice_does_not_stand_in_for_a_missing_member() -> None:
    """m2's own disk is missing and may have had the entries that m3 lacks, so the WALs of m1 and m3 both count."""
    third = dataclasses.replace(without_config(with_peers(sound(3, 95))), disk=("boot:1:7",))
    alias = dataclasses.replace(third, name="m2")
    verdict = decide(survey(without_config(with_peers(sound(1))), alias, third))
    assert verdict.basis is not None
    assert (verdict.basis.read, verdict.basis.unproven) == (2, "")


def test_member_running_on_another_members_disk_is_undecided() -> None:
    """A quorum is serving, but any change to m1's disk would also change m3's."""
    third = dataclasses.replace(with_peers(sound(3)), disk=("boot:1:7",))
    first = dataclasses.replace(copied(1, of=3), disk=third.disk, live=alive(3))
    verdict = decide(survey(first, dataclasses.replace(with_peers(sound(2)), live=alive(2)), third))
    assert (verdict.rule, verdict.kind) == ("B", model.UNDECIDED)
    assert verdict.rule_code == "running-on-shared-disk"


def test_running_member_surveyed_twice_is_not_a_false_quorum() -> None:
    third = dataclasses.replace(with_peers(sound(3)), disk=("boot:1:7",), live=alive(3))
    alias = dataclasses.replace(third, name="m3-again")
    verdict = decide(survey(*(dataclasses.replace(with_peers(sound(n)), live=alive(n)) for n in (1, 2)), third, alias))
    assert "false-quorum" not in finding_codes(verdict)
    assert verdict.kind in (model.HEALTHY, model.REPLACE_MEMBERS)


def test_copied_disk_does_not_count_toward_the_loss_proof() -> None:
    verdict = decide(
        survey(copied(3, of=2), with_peers(sound(2)), member(1, db(80, faults=1), Unknown(unknown="gone")))
    )
    assert verdict.basis is not None
    assert verdict.basis.read == 1
    assert "copied-disk" in finding_codes(verdict, "m3")


def test_a_copied_disk_is_never_started() -> None:
    verdict = decide(survey(with_peers(sound(1)), with_peers(sound(2)), copied(3, of=2)))
    assert verdict.start is not None
    assert verdict.start.members == ("m1", "m2")
    assert verdict.start.left_behind[0].code == "copied-disk"


def test_disk_older_than_its_copy_counts_as_rolled_back() -> None:
    """Writes that m1 acknowledged before it was rolled back may be on neither of the other disks."""
    verdict = decide(survey(with_peers(sound(1, 95)), with_peers(sound(2)), copied(3, of=1)))
    assert verdict.basis is not None
    assert verdict.basis.read == 1
    assert verdict.kind == model.REBUILD
    assert "disk-rolled-back" in finding_codes(verdict, "m1")


@pytest.mark.parametrize("further", [False, True])
def test_disk_older_than_a_leftover_data_dir_does_not_count(further: bool) -> None:
    """A newer leftover shows that the data dir was replaced with an older copy."""
    old = LeftoverDir(path="/srv/old", cluster_id=CLUSTER, member_id=1, last_term=2, last_index=99 if further else 95)
    first = dataclasses.replace(with_peers(sound(1, 95)), around=Leftovers(folders=(old,)))
    verdict = decide(survey(first, with_peers(sound(2)), member(3, db(80, faults=1), Unknown(unknown="gone"))))
    assert verdict.basis is not None
    assert verdict.basis.read == (1 if further else 2)


def test_disks_with_the_same_member_id_do_not_start_as_is() -> None:
    """Each disk was restored as a single-member cluster, with the same IDs."""
    alone = [
        dataclasses.replace(member(n, db(90), dataclasses.replace(log(7, 100), voter_sets=())), disk=(f"b:1:{n}",))
        for n in (1, 2, 3)
    ]
    verdict = decide(survey(*alone))
    assert verdict.kind != model.START_AS_IS
    assert len(identify_members(survey(*alone)).copies) == 3


def test_two_data_dirs_of_one_member_count_once() -> None:
    """Without a configuration the original is unknown, so the more up-to-date one represents the member."""
    verdict = decide(
        survey(without_config(sound(1, 95)), without_config(dataclasses.replace(sound(1, 100), name="m1-copy")))
    )
    assert verdict.basis is not None
    assert verdict.basis.read == 1


def test_rebuild_is_needed_if_all_peer_urls_changed() -> None:
    """The members would try to reach each other at their old addresses."""
    moved = []
    for surveyed in (with_peers(sound(n)) for n in (1, 2, 3)):
        assert isinstance(surveyed.config, MemberConfig)
        elsewhere = dataclasses.replace(surveyed.config, peer_urls=(f"http://10.9.9.{surveyed.name[1:]}:2380",))
        moved.append(dataclasses.replace(surveyed, config=elsewhere))
    verdict = decide(survey(*moved))
    assert verdict.kind == model.REBUILD
    assert verdict.source is not None
    assert verdict.source.loss.proven_none
    assert verdict.no_start_code == "peer-urls-changed"


def test_one_changed_peer_url_is_reported_but_allows_a_start() -> None:
    last = with_peers(sound(3))
    assert isinstance(last.config, MemberConfig)
    last = dataclasses.replace(last, config=dataclasses.replace(last.config, peer_urls=("http://10.9.9.3:2380",)))
    verdict = decide(survey(with_peers(sound(1)), with_peers(sound(2)), last))
    assert verdict.kind == model.START_AS_IS
    assert "peer-url-changed" in finding_codes(verdict, "m3")


def test_host_name_for_the_same_address_is_not_a_changed_peer_url() -> None:
    named = []
    for surveyed in (with_peers(sound(n)) for n in (1, 2, 3)):
        assert isinstance(surveyed.config, MemberConfig)
        config = dataclasses.replace(surveyed.config, peer_urls=(f"http://etcd{surveyed.name[1:]}.internal:2380",))
        named.append(dataclasses.replace(surveyed, config=config, still_at=surveyed.config.peer_urls))
    assert identify_members(survey(*named)).moved == {}
    assert decide(survey(*named)).kind == model.START_AS_IS


def test_member_with_a_changed_peer_url_does_not_start_first() -> None:
    """Updating a peer URL needs a leader, so the other members must form a quorum that has the most up-to-date WAL."""
    first = with_peers(sound(1, 100))
    assert isinstance(first.config, MemberConfig)
    elsewhere = dataclasses.replace(first.config, peer_urls=("http://10.9.9.1:2380",))
    moved = dataclasses.replace(first, config=elsewhere)
    verdict = decide(survey(moved, with_peers(sound(2, 100)), with_peers(sound(3, 97))))
    assert verdict.start is not None
    assert (verdict.start.members, verdict.start.first) == (("m1", "m2", "m3"), ("m2", "m3"))
    ahead = decide(survey(moved, with_peers(sound(2, 99)), with_peers(sound(3, 97))))
    assert ahead.kind == model.REBUILD
    assert ahead.no_start_code == "peer-urls-changed"


def test_shared_disk_belongs_to_the_member_whose_id_it_has() -> None:
    """m2's data dir is a symlink to m3's, so m2 is the member without a disk."""
    third = dataclasses.replace(with_peers(sound(3)), disk=("boot:1:7",))
    second = dataclasses.replace(with_peers(member(2, db(90), log(3, 100))), disk=("boot:1:7",))
    assert identify_members(survey(with_peers(sound(1)), second, third)).same_disk == {"m2": "m3"}
    verdict = decide(survey(with_peers(sound(1)), second, third))
    assert verdict.start is not None
    assert verdict.start.members == ("m1", "m3")
    broken = survey(with_peers(member(1, db(90), log(1, 100, hole=40))), second, third)
    with pytest.raises(Refused, match="m2 and m3 share a data dir"):
        make_plan(broken, decide(broken), run="20260101-000000-abcd", bin_dir="/opt")


def test_a_serving_copy_is_the_cause_while_its_original_waits_for_a_leader():
    first = dataclasses.replace(with_peers(sound(1)), live=alive(1))
    original = dataclasses.replace(with_peers(sound(2)), live=alive(2, leader=0))
    cause = decide(survey(first, original, dataclasses.replace(copied(3, of=2), live=alive(2)))).cause
    assert (cause.code, cause.subject) == ("copied-disk", "m3")


def test_a_member_that_serves_another_cluster_counts_as_lost():
    waiting = dataclasses.replace(with_peers(sound(1)), live=alive(1, leader=0))
    damaged = with_peers(member(2, db(80, faults=1), log(2, 100)))
    restored = member(3, db(4, revision=50, of=peers(7)), log(7, 4, cluster=0xBAD), live=alive(7, cluster=0xBAD))
    cause = decide(survey(waiting, damaged, restored)).cause
    assert (cause.code, cause.subject) == ("db-damaged", "m2")
