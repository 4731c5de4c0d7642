"""Hosts answer at the same time, each in a thread of its own."""

import subprocess
import sys

import pytest

RACE = """
import dataclasses, sys, time
from requorum.decoding import from_builtins, from_json
from requorum.hosts.parallel import parallel_map

@dataclasses.dataclass
class Inner:
    number: "time.sleep(0.2) or int"  # the first thread is held up in the middle of learning Outer

@dataclasses.dataclass
class Outer:
    inner: Inner

assert parallel_map(lambda _: eval(sys.argv[1]), range(4)) == [Outer(Inner(1))] * 4
"""


@pytest.mark.parametrize(
    "call", ["""from_json('{"inner": {"number": 1}}', Outer)""", 'from_builtins({"inner": {"number": 1}}, Outer)']
)
def test_threads_meet_a_new_class_together(call: str) -> None:
    """In a process of its own, which would die of it."""
    subprocess.run([sys.executable, "-c", RACE, call], check=True, timeout=60)
