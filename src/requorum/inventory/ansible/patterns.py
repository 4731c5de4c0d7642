"""Host patterns of Ansible inventories: ``node[01:20:2]``, ``db-[a:f]:2222``, ``[2001:db8::1]:22``."""

import ipaddress
import itertools
import re
import string
from collections.abc import Sequence

from requorum.base.user_input.input_files import Malformed
from requorum.inventory import limits

_BRACKETED_PORT = re.compile(r"\[(.+)\]:([0-9]+)")
_PORT = re.compile(r"((?:[^:\[\]]|\[[^\]]*+\])*):([0-9]+)")
"""A pattern for ``HOST:PORT``. No character starts both alternatives, so a failed match takes linear time."""
_RANGE = re.compile(r"\[(?:[a-z]:[a-z]|[0-9]+:[0-9]+)(?::[0-9]+)?\]", re.IGNORECASE)
_HEX_RANGE = re.compile(r"\[[0-9a-f]+:[0-9a-f]+(?::[0-9]+)?\]", re.IGNORECASE)
_LABEL = re.compile(r"[^\W_]|\w[\w-]*[^\W_]")
_MAPPED_IPV4 = ("::", "0:0:0:0:0:")


def expand(pattern: str) -> tuple[list[str], int]:
    """Return the host names that a pattern expands to, and its port (0 if none).

    As in Ansible, a trailing ``:NUMBER`` counts as a port only if it follows a valid host name or address. Raises
    Malformed if the pattern is invalid.
    """
    if "[" in pattern:
        limits.RANGE_PATTERN.check(len(pattern))
    hosts, port = _split_port(pattern) if ":" in pattern else (pattern, 0)
    return (_expand_ranges(hosts) if "[" in hosts else [hosts]), port


def _split_port(pattern: str) -> tuple[str, int]:
    host, port = pattern, 0
    for form in (_BRACKETED_PORT, _PORT):
        if (match := form.fullmatch(host)) is not None:
            host, digits = match.groups()
            port = _number(digits, pattern)
    return (host, port) if _is_address(host) or _is_name(host) else (pattern, 0)


def _is_name(host: str) -> bool:
    return all(_LABEL.fullmatch(label) for label in _RANGE.sub("0", host).split("."))


def _is_address(host: str) -> bool:
    address = _HEX_RANGE.sub("0", host)
    if ":" not in address or "%" in address or ("." in address and not address.startswith(_MAPPED_IPV4)):
        return False
    try:
        ipaddress.IPv6Address(address)
    except ValueError:
        return False
    return True


def _number(digits: str, pattern: str) -> int:
    try:
        return int(digits)
    except ValueError as err:
        raise Malformed(f"host pattern {pattern[:80]!r}: expected a number, got {digits[:20]!r}") from err


def _expand_ranges(pattern: str) -> list[str]:
    parts: list[Sequence[str]] = []
    rest, count = pattern, 1
    while "[" in rest and count:
        head, _, rest = rest.partition("[")
        bounds, closed, rest = rest.partition("]")
        if not closed or "]" in head:
            raise Malformed(f"host pattern {pattern[:80]!r} has an unmatched bracket")
        parts += [[head], _range_values(bounds, pattern)]
        count *= len(parts[-1])
        limits.HOSTS.check(count)
    return list(map("".join, itertools.product(*parts, [rest])))


def _range_values(bounds: str, pattern: str) -> Sequence[str]:
    parts = bounds.split(":")
    if len(parts) not in (2, 3) or not parts[1]:
        raise Malformed(f"host pattern {pattern[:80]!r}: a range must be [begin:end] or [begin:end:step]")
    first, last = parts[0] or "0", parts[1]
    step = _number(parts[2], pattern) if len(parts) == 3 else 1
    if not step:
        raise Malformed(f"host pattern {pattern[:80]!r}: the step of a range cannot be 0")
    letters = string.ascii_letters
    if first in letters and last in letters:
        if letters.index(first) > letters.index(last):
            raise Malformed(f"host pattern {pattern[:80]!r}: the start of the range is after its end")
        return letters[letters.index(first) : letters.index(last) + 1 : step]
    width = len(first) if first.startswith("0") and len(first) > 1 else 0
    if width and width != len(last):
        raise Malformed(f"host pattern {pattern[:80]!r}: both bounds of a zero-padded range must have the same length")
    numbers = range(_number(first, pattern), _number(last, pattern) + 1, step)
    limits.HOSTS.check(len(numbers[: limits.HOSTS.maximum + 1]))
    return [str(number).zfill(width) for number in numbers]
