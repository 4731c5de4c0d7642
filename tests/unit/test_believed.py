"""A host's journal counts for the host; for the cluster, what most of them say."""

from typing import Any

import pytest

from requorum.run.state.journal_merge import trusted_lines


def line(event: str, step: str = "", member: str = "", at: str = "1", **more: Any) -> dict[str, Any]:
    """A line of a journal."""
    return {"at": at, "event": event, "step": step, "member": member, **more}


FENCED = {name: line("done", f"02-fence/{name}", name) for name in ("m1", "m2", "m3")}
LOOKED = line("done", "03-look-again", at="3", result={"least_revision": 7})


def test_honest_journals() -> None:
    """Each says what it did, all what was decided: every line counts, once; also where one of three is lost."""
    kept = {name: [own, LOOKED] for name, own in FENCED.items()}
    assert trusted_lines(kept, 3) == [*FENCED.values(), LOOKED]
    del kept["m2"]
    assert trusted_lines(kept, 3) == [FENCED["m1"], FENCED["m3"], LOOKED]
    assert trusted_lines({"m1": [FENCED["m1"], LOOKED]}, 1) == [FENCED["m1"], LOOKED]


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
def test_one_host_does_not_decide_for_others(forged: dict[str, Any]) -> None:
    """What only one host says of others, or of all, changes nothing; however often it says so."""
    honest = {name: [own, LOOKED] for name, own in FENCED.items()}
    lying = {**honest, "m1": [*honest["m1"], forged, forged]}
    assert trusted_lines(lying, 3) == trusted_lines(honest, 3)


def test_one_host_does_not_choose_what_came_last() -> None:
    """Two looks were written down by all; the later one counts, in whatever order a host has them."""
    later = line("done", "03-look-again", at="4", result={"least_revision": 9})
    assert trusted_lines({"m1": [later, LOOKED], "m2": [LOOKED, later], "m3": [LOOKED, later]}, 3) == [LOOKED, later]
