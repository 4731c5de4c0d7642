"""A host's journal is trusted about that host. A line about the whole cluster needs a majority of the journals."""

from typing import Any

import pytest

from requorum.runs.state.journal import trusted_lines


def line(event: str, step: str = "", member: str = "", at: str = "1", **fields: Any) -> dict[str, Any]:
    """Return a journal line."""
    return {"at": at, "event": event, "step": step, "member": member, **fields}


FENCED = {name: line("done", f"02-fence/{name}", name) for name in ("m1", "m2", "m3")}
RESURVEYED = line("done", "03-look-again", at="3", result={"least_revision": 7})


def test_consistent_journals_merge_without_duplicates() -> None:
    """This also holds if one of the three journals is missing."""
    journals = {name: [own, RESURVEYED] for name, own in FENCED.items()}
    assert trusted_lines(journals, 3) == [*FENCED.values(), RESURVEYED]
    del journals["m2"]
    assert trusted_lines(journals, 3) == [FENCED["m1"], FENCED["m3"], RESURVEYED]
    assert trusted_lines({"m1": [FENCED["m1"], RESURVEYED]}, 1) == [FENCED["m1"], RESURVEYED]


@pytest.mark.parametrize(
    "forged",
    [
        line("rolled back"),
        line("done", "09-set-aside/m2", "m2"),
        line("done", "09-set-aside/m2", "m1"),
        line("done", "09-set-aside/m2"),
        line("done", "03-look-again", at="9", result={"least_revision": 0}),
        line("undone", "02-fence/m3"),
    ],
)
def test_one_host_cannot_forge_lines_about_other_hosts(forged: dict[str, Any]) -> None:
    honest = {name: [own, RESURVEYED] for name, own in FENCED.items()}
    lying = {**honest, "m1": [*honest["m1"], forged, forged]}
    assert trusted_lines(lying, 3) == trusted_lines(honest, 3)


def test_one_host_cannot_reorder_lines() -> None:
    later = line("done", "03-look-again", at="4", result={"least_revision": 9})
    assert trusted_lines({"m1": [later, RESURVEYED], "m2": [RESURVEYED, later], "m3": [RESURVEYED, later]}, 3) == [
        RESURVEYED,
        later,
    ]
