"""What is believed of the journals that the members' hosts keep. Pure.

A host is believed about itself only: what was done there, its own journal says. What is said of the whole cluster (what the
last look decided, that the run is finished or rolled back) goes for all, so that most of them must say it alike. A line that
fewer have was written when the machine that led the run died, and nothing followed from it; or it is a lie.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

Line = dict[str, Any]


def believed(
    journals: Mapping[str, Sequence[Line]], members: int, hosts: Mapping[str, str] | None = None
) -> list[Line]:
    """The lines that count out of the journals of several members, by name, where so many ``members`` could say something.
    ``hosts`` are those that they are on."""
    on = hosts or {}
    own = [line for name, lines in journals.items() for line in lines if _is_its_own(line, name, on.get(name, ""))]
    copies = Counter(
        text for lines in journals.values() for text in {_text(line) for line in lines if _is_for_all(line, on)}
    )
    agreed = {text for text, count in copies.items() if 2 * count > members}
    shared = {_text(line): line for lines in journals.values() for line in lines if _is_for_all(line, on)}
    return [*own, *sorted((shared[text] for text in agreed), key=lambda line: str(line["at"]))]


def _is_its_own(line: Line, name: str, host: str) -> bool:
    """Whether a line is about the member that keeps it, or its host: behind the slash of a step's id stands whom it is about."""
    who = str(line["step"]).partition("/")[2]
    return who == name if line.get("member") == name else bool(host) and not line.get("member") and who == host


def _is_for_all(line: Line, hosts: Mapping[str, str]) -> bool:
    """Whether a line is about the cluster, or a host that has no member to speak for it."""
    return not line.get("member") and str(line["step"]).partition("/")[2] not in hosts.values()


def _text(line: Line) -> bytes:
    return msgspec.json.encode(line, order="deterministic")
