"""Merge the journal copies from the members' hosts, keeping only the lines that can be trusted.

A host is trusted only about its own steps. A cluster-wide line, such as the re-survey's decision or the end of the run,
must be identical on a majority of hosts. A line on fewer hosts is safe to ignore. Either it is forged, or the
operator's machine failed while writing it and so never acted on it.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

Line = dict[str, Any]


def trusted_lines(
    journals: Mapping[str, Sequence[Line]], members: int, hosts: Mapping[str, str] | None = None
) -> list[Line]:
    """Return the trusted lines from the members' journals.

    - ``journals``: each member's lines, by member name.
    - ``members``: the member count from which the majority is calculated.
    - ``hosts``: each member's host, by member name.
    """
    member_hosts = hosts or {}
    own_lines = [
        line
        for name, lines in journals.items()
        for line in lines
        if _is_about_member(line, name, member_hosts.get(name, ""))
    ]
    copies = Counter(
        text
        for lines in journals.values()
        for text in {_canonical_json(line) for line in lines if _needs_majority(line, member_hosts)}
    )
    agreed = {text for text, count in copies.items() if 2 * count > members}
    shared = {
        _canonical_json(line): line
        for lines in journals.values()
        for line in lines
        if _needs_majority(line, member_hosts)
    }
    return [*own_lines, *sorted((shared[text] for text in agreed), key=lambda line: str(line["at"]))]


def _is_about_member(line: Line, name: str, host: str) -> bool:
    """Return whether a line is about the given member or its host. A step ID names its target after the slash."""
    target = str(line["step"]).partition("/")[2]
    return target == name if line.get("member") == name else bool(host) and not line.get("member") and target == host


def _needs_majority(line: Line, hosts: Mapping[str, str]) -> bool:
    """Return whether a journal line is accepted only if a majority of the members recorded it.

    This applies to lines about the whole cluster, and to lines about a host that has no etcd member.
    """
    return not line.get("member") and str(line["step"]).partition("/")[2] not in hosts.values()


def _canonical_json(line: Line) -> bytes:
    return msgspec.json.encode(line, order="deterministic")
