"""Applying configuration changes as etcd does, including the changes that it rejects."""

import json

import pytest

from requorum.etcd.messages import ADD_LEARNER_NODE, ADD_NODE, REMOVE_NODE, UPDATE_NODE, ConfChange
from requorum.survey.readers.conf_changes import Configuration


def change(kind: int, number: int, url: str = "", *, learner: bool = False, promote: bool = False) -> ConfChange:
    """Return a configuration change with etcd's member JSON as its context."""
    context = {"id": number, "peerURLs": [url] if url else [], "isLearner": learner, "isPromote": promote}
    return ConfChange(kind, number, json.dumps(context).encode())


@pytest.fixture
def membership() -> Configuration:
    """Return a configuration with two voters and a learner."""
    configuration = Configuration()
    assert configuration.apply(change(ADD_NODE, 1, "http://a:2380"), validate=True)
    assert configuration.apply(change(ADD_NODE, 2, "http://b:2380"), validate=True)
    assert configuration.apply(change(ADD_LEARNER_NODE, 3, "http://c:2380", learner=True), validate=True)
    return configuration


@pytest.mark.parametrize(
    "refused",
    [
        change(ADD_NODE, 4, "http://b:2380"),
        change(ADD_NODE, 2, "http://d:2380"),
        change(ADD_LEARNER_NODE, 4, "http://a:2380", learner=True),
        change(ADD_NODE, 2, promote=True),
        change(ADD_NODE, 9, promote=True),
        change(REMOVE_NODE, 9),
        change(UPDATE_NODE, 2, "http://a:2380"),
        change(UPDATE_NODE, 9, "http://z:2380"),
    ],
    ids=[
        "duplicate URL",
        "duplicate ID",
        "learner with a duplicate URL",
        "promote a voter",
        "promote an unknown member",
        "remove an unknown member",
        "update to a duplicate URL",
        "update an unknown member",
    ],
)
def test_rejected_change_leaves_the_membership_unchanged(membership: Configuration, refused: ConfChange) -> None:
    assert not membership.apply(refused, validate=True)
    assert (membership.voters, membership.learners) == ({1, 2}, {3})
    assert membership.urls[2] == ("http://b:2380",)


def test_removed_id_cannot_be_reused_but_its_url_can(membership: Configuration) -> None:
    assert membership.apply(change(REMOVE_NODE, 2), validate=True)
    assert not membership.apply(change(ADD_NODE, 2, "http://x:2380"), validate=True)
    assert membership.apply(change(ADD_NODE, 5, "http://b:2380"), validate=True)
    assert membership.voters == {1, 5}


def test_promoted_learner_becomes_a_voter_with_the_same_url(membership: Configuration) -> None:
    assert membership.apply(change(ADD_NODE, 3, promote=True), validate=True)
    assert (membership.voters, membership.learners) == ({1, 2, 3}, set())
    assert membership.urls[3] == ("http://c:2380",)


def test_update_changes_the_url_but_not_the_voters(membership: Configuration) -> None:
    assert not membership.apply(change(UPDATE_NODE, 2, "http://new:2380"), validate=True)
    assert membership.urls[2] == ("http://new:2380",)
    assert not membership.apply(change(ADD_NODE, 6, "http://new:2380"), validate=True)


@pytest.mark.parametrize(("known", "learners"), [("confirmed", {3, 4}), ("never_added", {3, 5}), ("", {3, 5})])
def test_second_learner_keeps_its_url_only_if_etcd_is_known_to_have_added_it(
    membership: Configuration, known: str, learners: set[int]
) -> None:
    if known:
        getattr(membership, known).add(4)
    assert membership.apply(change(ADD_LEARNER_NODE, 4, "http://d:2380", learner=True), validate=True) == (
        known != "never_added"
    )
    membership.apply(change(ADD_LEARNER_NODE, 5, "http://d:2380", learner=True), validate=True)
    assert membership.learners == learners
