"""Who is who: one disk counts once, a copy never starts, a member is known at the addresses that the cluster has."""

import dataclasses

import pytest

from requorum.errors import Refused
from requorum.evidence.leftovers import LeftoverDir, Leftovers
from requorum.evidence.model import LogEvidence, MemberConfig, MemberEvidence, Unknown
from requorum.procedures.recover import make_plan
from requorum.verdict import model
from requorum.verdict.cluster.identity import identify_members
from requorum.verdict.decide import decide

from .evidence import CLUSTER, alive, db, finding_codes, log, member, peers, sound, survey

KNOWN = peers(1, 2, 3)


def known(one: MemberEvidence) -> MemberEvidence:
    """With the members in its log, as a log from its first entry has them."""
    assert isinstance(one.log, LogEvidence)
    return dataclasses.replace(one, log=dataclasses.replace(one.log, peers=KNOWN))


def copied(number: int, of: int) -> MemberEvidence:
    """A member whose disk was copied from another's."""
    return known(dataclasses.replace(member(number, db(90), log(of, 100))))


def plain(one: MemberEvidence) -> MemberEvidence:
    """A data dir that was copied from its host: it comes without a configuration."""
    return dataclasses.replace(one, config=Unknown(code="skipped", unknown="only the data dir was surveyed"))


def test_one_disk_named_twice_counts_once() -> None:
    """By its files, whatever it is called."""
    one = dataclasses.replace(sound(1), disk=("boot:1:7",))
    again = dataclasses.replace(sound(1), name="m1-again", disk=("boot:1:7",))
    verdict = decide(survey(one, again))
    assert identify_members(survey(one, again)).same_disk == {"m1-again": "m1"}
    assert verdict.basis is not None
    assert verdict.basis.read == 1
    assert verdict.kind == model.REBUILD
    assert verdict.basis.unproven_code == "too-few-wals"


def test_a_disk_that_is_named_twice_is_no_missing_members() -> None:
    """m2's own disk is not there, and may have held what m3's log, which ends earlier, does not: two of three were read."""
    third = dataclasses.replace(plain(known(sound(3, 95))), disk=("boot:1:7",))
    again = dataclasses.replace(third, name="m2")
    verdict = decide(survey(plain(known(sound(1))), again, third))
    assert verdict.basis is not None
    assert (verdict.basis.read, verdict.basis.unproven) == (2, "")


def test_one_that_serves_from_anothers_disk() -> None:
    """A quorum serves, and no word says that it does not; but whatever is done to m1's disk is done to m3's."""
    third = dataclasses.replace(known(sound(3)), disk=("boot:1:7",))
    first = dataclasses.replace(copied(1, of=3), disk=third.disk, live=alive(3))
    verdict = decide(survey(first, dataclasses.replace(known(sound(2)), live=alive(2)), third))
    assert (verdict.rule, verdict.kind) == ("B", model.UNDECIDED)
    assert verdict.rule_code == "running-on-shared-disk"


def test_one_etcd_that_is_named_twice() -> None:
    """Both names reach it, and it is the disk's own: nobody is told to stop it."""
    third = dataclasses.replace(known(sound(3)), disk=("boot:1:7",), live=alive(3))
    again = dataclasses.replace(third, name="m3-again")
    verdict = decide(survey(*(dataclasses.replace(known(sound(n)), live=alive(n)) for n in (1, 2)), third, again))
    assert "false-quorum" not in finding_codes(verdict)
    assert verdict.kind in (model.HEALTHY, model.REPLACE_MEMBERS)


def test_a_copied_disk_is_no_second_witness() -> None:
    """m3's disk is m2's: two of three hold data, and two of three voters are not read."""
    verdict = decide(survey(copied(3, of=2), known(sound(2)), member(1, db(80, faults=1), Unknown(unknown="gone"))))
    assert verdict.basis is not None
    assert verdict.basis.read == 1
    assert "copied-disk" in finding_codes(verdict, "m3")


def test_a_copied_disk_is_never_started() -> None:
    """The two real ones start; the copy stays fenced, with the reason."""
    verdict = decide(survey(known(sound(1)), known(sound(2)), copied(3, of=2)))
    assert verdict.start is not None
    assert verdict.start.members == ("m1", "m2")
    assert verdict.start.left_behind[0].code == "copied-disk"


def test_a_copy_that_goes_beyond_the_original() -> None:
    """m1's own disk went back behind a copy of it: what it acknowledged in between may be in neither of the other two."""
    verdict = decide(survey(known(sound(1, 95)), known(sound(2)), copied(3, of=1)))
    assert verdict.basis is not None
    assert verdict.basis.read == 1
    assert verdict.kind == model.REBUILD
    assert "disk-rolled-back" in finding_codes(verdict, "m1")


@pytest.mark.parametrize("further", [False, True])
def test_an_old_folder_that_goes_beyond_the_data_dir(further: bool) -> None:
    """An older copy was put in a data dir's place: the one that was moved away tells."""
    old = LeftoverDir(path="/srv/old", cluster_id=CLUSTER, member_id=1, last_term=2, last_index=99 if further else 95)
    first = dataclasses.replace(known(sound(1, 95)), around=Leftovers(folders=(old,)))
    verdict = decide(survey(first, known(sound(2)), member(3, db(80, faults=1), Unknown(unknown="gone"))))
    assert verdict.basis is not None
    assert verdict.basis.read == (1 if further else 2)


def test_three_restores_with_one_set_of_ids_do_not_start() -> None:
    """Three clusters of one that call themselves the same."""
    alone = [
        dataclasses.replace(member(n, db(90), dataclasses.replace(log(7, 100), voter_sets=())), disk=(f"b:1:{n}",))
        for n in (1, 2, 3)
    ]
    verdict = decide(survey(*alone))
    assert verdict.kind != model.START_AS_IS
    assert len(identify_members(survey(*alone)).copies) == 3


def test_plain_dirs_of_one_member_count_once() -> None:
    """Nothing tells which of them is the original: the higher one speaks for the member."""
    verdict = decide(survey(plain(sound(1, 95)), plain(dataclasses.replace(sound(1, 100), name="m1-copy"))))
    assert verdict.basis is not None
    assert verdict.basis.read == 1


def test_addresses_that_all_changed_need_a_rebuild() -> None:
    """The members would look for each other where nobody is any more."""
    moved = []
    for one in (known(sound(n)) for n in (1, 2, 3)):
        assert isinstance(one.config, MemberConfig)
        elsewhere = dataclasses.replace(one.config, peer_urls=(f"http://10.9.9.{one.name[1:]}:2380",))
        moved.append(dataclasses.replace(one, config=elsewhere))
    verdict = decide(survey(*moved))
    assert verdict.kind == model.REBUILD
    assert verdict.source is not None
    assert verdict.source.loss.proven_none
    assert verdict.no_start_code == "peer-urls-changed"


def test_one_changed_address_is_named_and_does_not_stop_a_start() -> None:
    """Two of three meet at the addresses that all know."""
    last = known(sound(3))
    assert isinstance(last.config, MemberConfig)
    last = dataclasses.replace(last, config=dataclasses.replace(last.config, peer_urls=("http://10.9.9.3:2380",)))
    verdict = decide(survey(known(sound(1)), known(sound(2)), last))
    assert verdict.kind == model.START_AS_IS
    assert "peer-url-changed" in finding_codes(verdict, "m3")


def test_a_name_for_the_same_address_is_no_move() -> None:
    """The configuration has names where the cluster knows addresses: its host still has those, and nothing is told anew."""
    named = []
    for one in (known(sound(n)) for n in (1, 2, 3)):
        assert isinstance(one.config, MemberConfig)
        config = dataclasses.replace(one.config, peer_urls=(f"http://etcd{one.name[1:]}.internal:2380",))
        named.append(dataclasses.replace(one, config=config, still_at=one.config.peer_urls))
    assert identify_members(survey(*named)).moved == {}
    assert decide(survey(*named)).kind == model.START_AS_IS


def test_who_moved_does_not_start_first() -> None:
    """A leader must be there before anybody can be told its new address; and whoever holds the highest log must be found."""
    first = known(sound(1, 100))
    assert isinstance(first.config, MemberConfig)
    elsewhere = dataclasses.replace(first.config, peer_urls=("http://10.9.9.1:2380",))
    moved = dataclasses.replace(first, config=elsewhere)
    verdict = decide(survey(moved, known(sound(2, 100)), known(sound(3, 97))))
    assert verdict.start is not None
    assert (verdict.start.members, verdict.start.first) == (("m1", "m2", "m3"), ("m2", "m3"))
    ahead = decide(survey(moved, known(sound(2, 99)), known(sound(3, 97))))
    assert ahead.kind == model.REBUILD
    assert ahead.no_start_code == "peer-urls-changed"


def test_of_two_that_share_a_disk_it_is_the_one_whose_id_it_has() -> None:
    """m2 is configured with m3's data dir, by a link: its own is gone, and m3 is not."""
    third = dataclasses.replace(known(sound(3)), disk=("boot:1:7",))
    second = dataclasses.replace(known(member(2, db(90), log(3, 100))), disk=("boot:1:7",))
    assert identify_members(survey(known(sound(1)), second, third)).same_disk == {"m2": "m3"}
    verdict = decide(survey(known(sound(1)), second, third))
    assert verdict.start is not None
    assert verdict.start.members == ("m1", "m3")
    broken = survey(known(member(1, db(90), log(1, 100, hole=40))), second, third)
    with pytest.raises(Refused, match="m2 and m3 share a data dir"):
        make_plan(broken, decide(broken), run="20260101-000000-abcd", tools="/opt")
