"""Decoding is thread-safe, because each host's response is decoded in its own thread."""

import subprocess
import sys

import pytest

RACE = """
import dataclasses, sys, time
from requorum.base.serialization.decoding import from_builtins, from_json
from requorum.hosts.parallel import parallel_map

@dataclasses.dataclass
class Inner:
    number: "time.sleep(0.2) or int"  # stalls the first thread while it inspects Outer

@dataclasses.dataclass
class Outer:
    inner: Inner

assert parallel_map(lambda _: eval(sys.argv[1]), range(4)) == [Outer(Inner(1))] * 4
"""


@pytest.mark.parametrize(
    "call", ["""from_json('{"inner": {"number": 1}}', Outer)""", 'from_builtins({"inner": {"number": 1}}, Outer)']
)
def test_threads_can_decode_a_new_class_concurrently(call: str) -> None:
    """The race runs in a subprocess, because a failure would crash the interpreter."""
    subprocess.run([sys.executable, "-c", RACE, call], check=True, timeout=60)
