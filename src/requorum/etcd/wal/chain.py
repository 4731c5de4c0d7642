"""Find the real WAL records after a damaged region by following their CRC chain.

A value stored by a client can contain bytes that look like WAL records with consistent CRCs. If the header of the
enclosing record is lost, these fake records look real. However, no client knows the running CRC, so fake records cannot
chain to the next real record. A chain is therefore accepted if it reaches the end of the segment: the next segment's
initial CRC, the trailing zeros, or a torn last record. The search runs backward so that each CRC is computed once.

A chain that ends at further damage is accepted in only three cases, which all rule out that it is part of a value:

- The chain is longer than the maximum request size.
- The damaged bytes around the chain are too few to hold all the missing entries.
- The chain ends exactly where an accepted one begins. etcd writes a request ID after each value, so a fake record
  would need a CRC over bytes that the client does not see.

If the header of the very last record is lost, fake records inside it can still reach the end of the segment. The reader
therefore flags entries found after damage, so that other members' copies of those entries take precedence.
"""

from array import array
from bisect import bisect_left
from typing import Dict, List, Optional, Tuple

from requorum.etcd import protowire
from requorum.etcd.checksum import crc32c, crc32c_combine
from requorum.etcd.faults import BadBlocks, next_data, read_tolerant
from requorum.etcd.protowire import WireError

METADATA, ENTRY, STATE, CRC, SNAPSHOT = 1, 2, 3, 4, 5
MIN_ENTRY_BYTES = 24
"""The minimum size of an entry record in bytes, including its length field."""
MAX_REQUEST_BYTES = 10 << 20
"""The assumed maximum request size. etcd warns if ``--max-request-bytes`` is larger (embed/config.go)."""
MAX_CANDIDATES = 2 << 20
"""The maximum number of candidate WAL records to examine after damage. This covers a whole segment of standard size."""
_CHUNK = 4 << 20
_HEADER_BYTES = 40
_ORDER = (1 << 31) - 1
"""The period of CRC-32C: shifting a CRC by this many bits leaves it unchanged."""
_CACHE_SEED_AFTER = 4
_TOO_MANY_CANDIDATES = "there are too many possible WAL records after the damaged region to tell which ones are real"


def read_budget(size: int) -> int:
    """Return the maximum number of bytes to reread when analyzing damage in ``size`` bytes.

    Without a limit, data crafted to look like records could cause unbounded work.
    """
    return 4 * size + (16 << 20)


FoundRecord = Tuple[int, int, int, int, bytes]
"""A WAL record found after a damaged region, as (start offset, end offset, type, stored CRC, data)."""


def parse_entry_header(data: bytes) -> Optional[Tuple[int, int, int, int]]:
    """Return (type, index, term, payload offset) of an entry in etcd's own encoding, or None for any other data.

    The CRC does not cover a record's type, so this strict parse is what distinguishes an entry from a hard state. etcd
    3.7 and later omit the type field of a normal entry.
    """
    try:
        kind, position = (data[1], 2) if data[0] == 0x08 else (0, 0)
        if kind > 2 or data[position] != 0x10:
            return None
        term, position = data[position + 1], position + 2
        if term > 0x7F:
            term, position = protowire.read_varint(data, position - 1)
        if data[position] != 0x18:
            return None
        index, position = data[position + 1], position + 2
        if index > 0x7F:
            index, position = index & 0x7F | data[position] << 7, position + 1
            if index >> 14:
                index, position = index & 0x3FFF | data[position] << 14, position + 1
                if index >> 21:
                    index, position = protowire.read_varint(data, position - 3)
        end = len(data)
        if position < end:
            if data[position] != 0x22:
                return None
            size, position = protowire.read_varint(data, position + 1)
            if position + size != end:
                return None
    except (IndexError, WireError):
        return None
    return (kind, index, term, position) if index else None


class Chains:
    """The possible WAL records between a damaged offset and the end of a segment, and the CRC links between them."""

    def __init__(
        self,
        fd: int,
        size: int,
        begin: int,
        following: Optional[int],
        bad: BadBlocks,
        *,
        max_candidates: int = MAX_CANDIDATES,
    ) -> None:
        self.fd, self.size, self.next_seed, self.bad_blocks = fd, size, following, bad
        self.why = ""
        """The reason why no WAL record could be recovered after the damage. Empty if nothing resembled a record."""
        self.data_end = begin
        """The offset after which the segment contains only zeros."""
        self.offsets = array("Q")
        self.ends = array("Q")
        self.crcs = array("I")
        self.kinds = bytearray()
        self.sizes = array("I")
        self._find_candidates(begin, max_candidates)
        if len(self.offsets) >= max_candidates:
            self.why = _TOO_MANY_CANDIDATES
            self.offsets = array("Q")
        self.budget = read_budget(self.data_end - begin)
        self.status = bytearray(len(self.offsets))
        """The status of each candidate WAL record.

        - 0: the record is unconfirmed.
        - 1: the record may be the last one in the segment.
        - 2: a verified CRC chain links the record to the end of the segment.
        """
        self._required_seeds: Dict[int, int] = {}
        self._check_counts: Dict[int, int] = {}
        self._link()

    def next_from(self, offset: int, previous_index: int) -> Optional[FoundRecord]:
        """Return the first record at or after ``offset`` that a CRC chain confirms, or None.

        ``previous_index`` is the raft index of the last entry before the damage, or 0 if unknown.
        """
        number = bisect_left(self.offsets, offset)
        self.budget -= len(self.status) >> 4  # the cost of the searches below
        confirmed = self.status.find(2, number)
        isolated = self._find_isolated_chain(number, confirmed, offset, previous_index)
        chosen = confirmed if isolated is None else isolated
        if self.budget < 0:
            self.why = _TOO_MANY_CANDIDATES
            return None
        if chosen < 0:
            if not self.why and number < len(self.offsets):
                self.why = "the data after the damage looks like WAL records, but cannot be verified"
            return None
        data = self._data(chosen)
        return self.offsets[chosen], self.ends[chosen], self.kinds[chosen], self.crcs[chosen], data

    def _find_candidates(self, begin: int, max_candidates: int) -> None:
        """Collect the possible WAL records: byte sequences whose frame length matches their protobuf-encoded length."""
        base = (begin + 7) // 8 * 8
        while base < self.size and len(self.offsets) < max_candidates:
            data = next_data(self.fd, base)
            if data is None:
                return
            base = data // 8 * 8
            chunk = read_tolerant(self.fd, min(_CHUNK + _HEADER_BYTES, self.size - base), base, self.bad_blocks)
            if not chunk:
                return
            content = len(chunk.rstrip(b"\0"))
            if content:
                self.data_end = max(self.data_end, base + content)
                self._scan_chunk(chunk, base)
            base += _CHUNK

    def _scan_chunk(self, chunk: bytes, base: int) -> None:
        types, fields, kinds, high_bytes = chunk[8::8], chunk[10::8], chunk[9::8], chunk[7::8]
        last = min(len(fields), _CHUNK // 8)
        word = types.find(b"\x08", 0, last)
        while word >= 0:
            if (
                fields[word] == 0x10
                and METADATA <= kinds[word] <= SNAPSHOT
                and (high_bytes[word] > 0x80 or not high_bytes[word])
            ):
                self._add_candidate(chunk, base, word * 8)
            word = types.find(b"\x08", word + 1, last)

    def _add_candidate(self, chunk: bytes, base: int, start: int) -> None:
        length = int.from_bytes(chunk[start : start + 7], "little")
        if not 0 < length <= self.size - base - start - 8:
            return
        header = chunk[start + 8 : start + _HEADER_BYTES]
        try:
            crc, pos = protowire.read_varint(header, 3)
            kind, size = header[1], 0
            if kind != CRC:
                if header[pos] != 0x1A:
                    return
                size, pos = protowire.read_varint(header, pos + 1)
        except (IndexError, WireError):
            return
        pad = -length % 8
        if pos + size != length or crc >> 32 or size >> 32 or chunk[start + 7] != (0x80 | pad if pad else 0):
            return
        self.offsets.append(base + start)
        self.ends.append(base + start + 8 + length + pad)
        self.crcs.append(crc)
        self.kinds.append(kind)
        self.sizes.append(size)

    def _data(self, number: int) -> bytes:
        """Read the data field of a candidate WAL record, without the padding."""
        size = self.sizes[number]
        if not size:
            return b""
        start = self.offsets[number] + 8 + self._header_size(number)
        return read_tolerant(self.fd, size, start, self.bad_blocks)

    def _header_size(self, number: int) -> int:
        return 3 + len(protowire.varint(self.crcs[number])) + 1 + len(protowire.varint(self.sizes[number]))

    def _link(self) -> None:
        """Mark each candidate WAL record that starts a CRC chain leading to the end of the segment.

        The candidates are checked from last to first.
        """
        following = -1
        for number in range(len(self.offsets) - 1, -1, -1):
            if self.budget < 0:
                self.status, self.why = bytearray(len(self.offsets)), _TOO_MANY_CANDIDATES
                return
            end = self.ends[number]
            if end >= self.data_end:
                if self.next_seed is None:
                    self.status[number] = 1
                elif self.next_seed == self.crcs[number]:
                    self.status[number] = 2
                continue
            following = self._candidate_at(end)
            if following < 0:
                if self._is_truncated(end):
                    self.status[number] = 1
            elif self.status[following] and self._crc_continues(number, following):
                self.status[number] = 2
            elif self.ends[following] >= self.data_end and self._is_torn(following):
                self.status[number] = 1

    def _candidate_at(self, offset: int) -> int:
        number = bisect_left(self.offsets, offset)
        return number if number < len(self.offsets) and self.offsets[number] == offset else -1

    def _crc_continues(self, number: int, following: int) -> bool:
        """Return whether the CRC chain is unbroken between two candidate WAL records.

        ``number`` identifies the earlier candidate, and ``following`` the later one.
        """
        crc = self.crcs[number]
        if self.kinds[following] == CRC:
            return self.crcs[following] == crc
        if following not in self._required_seeds:
            self.budget -= self.sizes[following]
            if self.budget < 0:
                return False
            self._check_counts[following] = self._check_counts.get(following, 0) + 1
            if self._check_counts[following] < _CACHE_SEED_AFTER:
                return crc32c(self._data(following), crc) == self.crcs[following]
            # Many candidates lead here, so compute the required seed once. CRC shifts are cyclic, so a long forward
            # shift acts as a backward shift.
            size = self.sizes[following]
            difference = self.crcs[following] ^ crc32c(self._data(following))
            self._required_seeds[following] = crc32c_combine(difference, 0, -size % _ORDER)
        return self._required_seeds[following] == crc

    def _is_truncated(self, offset: int) -> bool:
        """Return whether the file ends in the middle of the WAL record that starts at ``offset``."""
        header = read_tolerant(self.fd, min(_HEADER_BYTES, self.size - offset), offset, self.bad_blocks)
        length = int.from_bytes(header[:7], "little")
        return len(header) < 16 or (length > self.size - offset - 8 and header[8] == 0x08 and header[10] == 0x10)

    def _is_torn(self, number: int) -> bool:
        """Return whether a candidate record has an all-zero sector, which indicates a torn write (decoder.go, isTornEntry)."""
        start, end = self.offsets[number], min(self.ends[number], self.size)
        self.budget -= end - start
        raw = read_tolerant(self.fd, end - start, start, self.bad_blocks)
        for sector in range(start // 512 * 512, end, 512):
            chunk = raw[max(sector - start, 0) : sector + 512 - start]
            if chunk and not chunk.strip(b"\0"):
                return True
        return False

    def _find_isolated_chain(self, first: int, confirmed: int, offset: int, previous_index: int) -> Optional[int]:
        """Return the first WAL record of a valid CRC chain between two damaged regions, or None if there is no such
        chain.

        A chain is ignored if it could be part of a client's value that merely looks like WAL records.
        """
        stop = confirmed if confirmed >= 0 else len(self.offsets)
        until = self.offsets[confirmed] if confirmed >= 0 else self.data_end
        next_index = self._first_index(confirmed) if confirmed >= 0 and previous_index else 0
        if until - offset <= MAX_REQUEST_BYTES and next_index - previous_index <= 2:
            return None
        visited = bytearray(stop)
        for begin in range(first, stop):
            number = begin
            chain: List[int] = []
            while 0 <= number < stop and not visited[number]:
                visited[number] = 1
                chain.append(number)
                following = self._candidate_at(self.ends[number])
                if following < 0 or following >= stop:
                    break
                if not self._crc_continues(number, following):
                    break
                number = following
            if len(chain) < 2:
                continue
            size = self.ends[chain[-1]] - self.offsets[begin]
            if size > MAX_REQUEST_BYTES:
                return begin
            max_hidden = (until - offset - size) // MIN_ENTRY_BYTES
            is_real = next_index - previous_index - 2 > max_hidden or self.ends[chain[-1]] == until
            if next_index and is_real and self._fits_between(chain, previous_index, next_index):
                return begin
        return None

    def _first_index(self, number: int) -> int:
        """Return the raft index of the first entry in the confirmed chain that starts at candidate ``number``, or 0."""
        while number >= 0:
            if self.kinds[number] == ENTRY:
                header = parse_entry_header(self._data(number))
                return header[1] if header else 0
            number = self._candidate_at(self.ends[number])
        return 0

    def _fits_between(self, chain: List[int], previous_index: int, next_index: int) -> bool:
        """Return whether a chain's entries are consecutive and strictly between ``previous_index`` and ``next_index``."""
        last = previous_index
        for number in chain:
            if self.kinds[number] == ENTRY:
                header = parse_entry_header(self._data(number))
                if (
                    header is None
                    or header[1] >= next_index
                    or (header[1] != last + 1 if last > previous_index else header[1] <= previous_index)
                ):
                    return False
                last = header[1]
        return last > previous_index
