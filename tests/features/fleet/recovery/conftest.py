"""The crashed clusters of the CLI tests, and a fleet around them."""

from tests.cli.conftest import (
    copies,
    crashed_one,
    crashed_three,
    one,
    requorum,
    startable_one,
    startable_three,
    starts_etcd,
    three,
)
from tests.features.fleet.recovery_site import make_site

__all__ = [
    "copies",
    "crashed_one",
    "crashed_three",
    "make_site",
    "one",
    "requorum",
    "startable_one",
    "startable_three",
    "starts_etcd",
    "three",
]
