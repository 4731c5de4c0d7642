"""The peer URLs of a member whose settings have none, or a useless one."""

from dataclasses import replace

import pytest

from requorum.deployments import name_resolution
from requorum.hosts.connection import LocalConnection
from requorum.survey.evidence.model import Peer
from requorum.survey.member import peer_urls
from tests.helpers.evidence import config, db, log, lost, member, sound

GUESSED = "http://127.0.0.2:2380"
UNRESOLVABLE = "x" * 64 + ".invalid"
"""The resolver rejects so long a label without asking a server."""


@pytest.mark.parametrize(
    ("registered", "is_taken"),
    [
        ("http://localhost:2380", True),
        (f"http://{UNRESOLVABLE}:2380", True),
        (f"http://{UNRESOLVABLE}:12380", False),
        ("http://192.0.2.1:2380", False),
    ],
)
def test_a_registered_url_is_taken_if_it_can_be_this_members(registered, is_taken):
    bare = replace(config(1), peer_urls=(name_resolution.DEFAULT_PEER_URL,), listen_peer_urls=(GUESSED,))
    found = name_resolution.peer_urls_on_host(LocalConnection(), bare, [registered])
    assert found == ((registered,) if is_taken else (GUESSED,))


USELESS = "http://127.0.0.2:1"


@pytest.mark.parametrize(
    ("advertised", "listed", "registered", "expected"),
    [
        (USELESS, GUESSED, [GUESSED], GUESSED),
        (USELESS, GUESSED, [], GUESSED),
        (GUESSED, "http://192.0.2.1:2380", ["http://192.0.2.1:2380"], GUESSED),
        (USELESS, GUESSED, ["http://192.0.2.1:2380"], USELESS),
    ],
    ids=["agreed", "wiped", "moved since", "not agreed"],
)
def test_the_listed_url_is_kept_if_it_is_the_one_that_works(advertised, listed, registered, expected):
    member = replace(config(1), peer_urls=(advertised,), listen_peer_urls=(GUESSED,), initial_cluster=f"m1={listed}")
    assert name_resolution.peer_urls_on_host(LocalConnection(), member, registered) == (expected,)


@pytest.mark.parametrize("others", [(), (sound(2),), (lost(2),)], ids=["alone", "listed by another", "all wiped"])
def test_default_url_of_a_wiped_member_is_kept_only_in_a_cluster_of_one(others):
    default = (name_resolution.DEFAULT_PEER_URL,)
    bare = replace(config(1), peer_urls=default, listen_peer_urls=(GUESSED,), initial_cluster="")
    wiped = replace(member(1, db(4, of=(Peer(id=71, name="m1", peer_urls=default),)), log(71, 4)), config=bare)
    found = peer_urls.among_others(wiped, [wiped, *others], LocalConnection())
    assert found.config.peer_urls == ((GUESSED,) if others else default)


def test_url_that_a_wiped_member_made_from_its_address_gives_way_to_the_clusters():
    own, registered = ("http://127.0.0.1:2380",), ("https://127.0.0.1:2380",)
    bare = replace(config(1), peer_urls=own, listen_peer_urls=("https://0.0.0.0:2380",), initial_cluster="")
    bare = replace(bare, endpoint="https://127.0.0.2:2379")
    wiped = replace(member(1, db(4, of=(Peer(id=71, name="m1", peer_urls=own),)), log(71, 4)), config=bare)
    other = member(2, db(4, of=(Peer(id=1, name="m1", peer_urls=registered),)), log(2, 4))
    (url,) = peer_urls.among_others(wiped, [wiped, other], LocalConnection()).config.peer_urls
    assert url.startswith("https://")
