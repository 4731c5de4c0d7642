"""Find the real WAL records after a damaged region by following their CRC chain.

A client's value can contain bytes that look like records with consistent CRCs. If the header of the enclosing record is
lost, nothing nearby distinguishes them from real records. However, they cannot chain to the next real record, whose CRC
seed no client knows. A chain is therefore accepted if it reaches the end of the segment: the next segment's initial
CRC, the trailing zeros, or a torn last record. The search runs backward so that each CRC is computed once.

A chain that ends at further damage is accepted only if it cannot be inside one record. It must be longer than any
request, or account for more entries than fit in the damaged bytes around it.

One risk remains. If the header of the very last record is lost, forged records inside it can reach the end. The reader
therefore flags entries found after damage, so that other WALs take precedence.
"""

from array import array
from bisect import bisect_left
from typing import Dict, List, Optional, Tuple

from requorum.etcdfiles import protowire
from requorum.etcdfiles.checksum import crc32c, crc32c_joined
from requorum.etcdfiles.faults import BadBlocks, next_data, read_past
from requorum.etcdfiles.protowire import WireError

METADATA, ENTRY, STATE, CRC, SNAPSHOT = 1, 2, 3, 4, 5
LEAST_ENTRY = 24
"""The minimum size of an entry record in bytes, including its length field."""
LONGEST_REQUEST = 10 << 20
"""The assumed maximum request size. etcd warns if ``--max-request-bytes`` is larger (embed/config.go)."""
MOST_CANDIDATES = 2 << 20
"""The number of candidate records at which the search gives up. A standard-size segment cannot have more records."""
_CHUNK = 4 << 20
_HEAD = 40
_ORDER = (1 << 31) - 1
"""The order of x modulo the polynomial of CRC-32C, which has the factor x + 1."""
_MANY = 4
_TOO_MUCH = "the data after the damage has too many possible WAL records to identify the real ones"


def effort(size: int) -> int:
    """Return the maximum number of bytes to reread when analyzing damage in ``size`` bytes.

    Without a limit, data crafted to look like records could cause unbounded work.
    """
    return 4 * size + (16 << 20)


Found = Tuple[int, int, int, int, bytes]
"""A record found after damage, as (start offset, end offset, type, stored CRC, data)."""


def entry_head(data: bytes) -> Optional[Tuple[int, int, int, int]]:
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
    """The candidate records between a damaged offset and the end of a segment, and the CRC links between them."""

    def __init__(
        self, fd: int, size: int, begin: int, following: Optional[int], bad: BadBlocks, *, most: int = MOST_CANDIDATES
    ) -> None:
        self.fd, self.size, self.following, self.bad = fd, size, following, bad
        self.why = ""
        """The reason why the search for records failed. Empty if there was simply nothing to find."""
        self.data_end = begin
        """The offset after which the segment contains only zeros."""
        self.offsets = array("Q")
        self.ends = array("Q")
        self.crcs = array("I")
        self.kinds = bytearray()
        self.sizes = array("I")
        self._look(begin, most)
        if len(self.offsets) >= most:
            self.why = _TOO_MUCH
            self.offsets = array("Q")
        self.left = effort(self.data_end - begin)
        self.known = bytearray(len(self.offsets))
        """The status of each candidate: 1 if its chain reaches the end of the segment, 2 if a CRC also confirms it."""
        self._needs: Dict[int, int] = {}
        self._asked: Dict[int, int] = {}
        self._link()

    def next_from(self, offset: int, before: int) -> Optional[Found]:
        """Return the first confirmed record at or after ``offset``. ``previous_index`` is the last entry read, or 0."""
        number = bisect_left(self.offsets, offset)
        self.left -= len(self.known) >> 4  # the cost of the searches below
        confirmed = self.known.find(2, number)
        isolated = self._island(number, confirmed, offset, before)
        chosen = confirmed if isolated is None else isolated
        if self.left < 0:
            self.why = _TOO_MUCH
            return None
        if chosen < 0:
            if not self.why and number < len(self.offsets):
                self.why = "the data after the damage looks like WAL records, but cannot be verified"
            return None
        data = self._data(chosen)
        return self.offsets[chosen], self.ends[chosen], self.kinds[chosen], self.crcs[chosen], data

    def _look(self, begin: int, max_candidates: int) -> None:
        """Collect every candidate record whose frame length agrees with the length encoded in the record."""
        base = (begin + 7) // 8 * 8
        while base < self.size and len(self.offsets) < max_candidates:
            data = next_data(self.fd, base)
            if data is None:
                return
            base = data // 8 * 8
            chunk = read_past(self.fd, min(_CHUNK + _HEAD, self.size - base), base, self.bad)
            if not chunk:
                return
            content = len(chunk.rstrip(b"\0"))
            if content:
                self.data_end = max(self.data_end, base + content)
                self._look_through(chunk, base)
            base += _CHUNK

    def _look_through(self, chunk: bytes, base: int) -> None:
        types, fields, kinds, high_bytes = chunk[8::8], chunk[10::8], chunk[9::8], chunk[7::8]
        last = min(len(fields), _CHUNK // 8)
        word = types.find(b"\x08", 0, last)
        while word >= 0:
            if (
                fields[word] == 0x10
                and METADATA <= kinds[word] <= SNAPSHOT
                and (high_bytes[word] > 0x80 or not high_bytes[word])
            ):
                self._note(chunk, base, word * 8)
            word = types.find(b"\x08", word + 1, last)

    def _note(self, chunk: bytes, base: int, start: int) -> None:
        length = int.from_bytes(chunk[start : start + 7], "little")
        if not 0 < length <= self.size - base - start - 8:
            return
        header = chunk[start + 8 : start + _HEAD]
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
        """Read the data field of a candidate record, without the padding."""
        size = self.sizes[number]
        if not size:
            return b""
        start = self.offsets[number] + 8 + self._head_size(number)
        return read_past(self.fd, size, start, self.bad)

    def _head_size(self, number: int) -> int:
        return 3 + len(protowire.varint(self.crcs[number])) + 1 + len(protowire.varint(self.sizes[number]))

    def _link(self) -> None:
        """Mark the candidates whose CRC chain reaches the end of the segment, working backward."""
        following = -1
        for number in range(len(self.offsets) - 1, -1, -1):
            if self.left < 0:
                self.known, self.why = bytearray(len(self.offsets)), _TOO_MUCH
                return
            end = self.ends[number]
            if end >= self.data_end:
                if self.following is None:
                    self.known[number] = 1
                elif self.following == self.crcs[number]:
                    self.known[number] = 2
                continue
            following = self._at(end)
            if following < 0:
                if self._cut(end):
                    self.known[number] = 1
            elif self.known[following] and self._goes_on(number, following):
                self.known[number] = 2
            elif self.ends[following] >= self.data_end and self._half_written(following):
                self.known[number] = 1

    def _at(self, offset: int) -> int:
        number = bisect_left(self.offsets, offset)
        return number if number < len(self.offsets) and self.offsets[number] == offset else -1

    def _goes_on(self, number: int, following: int) -> bool:
        """Return whether the CRC of candidate ``following`` continues from the CRC of candidate ``number``."""
        crc = self.crcs[number]
        if self.kinds[following] == CRC:
            return self.crcs[following] == crc
        if following not in self._needs:
            self.left -= self.sizes[following]
            if self.left < 0:
                return False
            self._asked[following] = self._asked.get(following, 0) + 1
            if self._asked[following] < _MANY:
                return crc32c(self._data(following), crc) == self.crcs[following]
            # Many candidates lead here, so compute the required seed once. CRC shifts are cyclic, so a long forward
            # shift acts as a backward shift.
            size = self.sizes[following]
            difference = self.crcs[following] ^ crc32c(self._data(following))
            self._needs[following] = crc32c_joined(difference, 0, -size % _ORDER)
        return self._needs[following] == crc

    def _cut(self, offset: int) -> bool:
        """Return whether the file ends in the middle of the record that starts at ``offset``."""
        header = read_past(self.fd, min(_HEAD, self.size - offset), offset, self.bad)
        length = int.from_bytes(header[:7], "little")
        return len(header) < 16 or (length > self.size - offset - 8 and header[8] == 0x08 and header[10] == 0x10)

    def _half_written(self, number: int) -> bool:
        """Return whether a candidate record has an all-zero sector, which indicates a torn write (decoder.go, isTornEntry)."""
        start, end = self.offsets[number], min(self.ends[number], self.size)
        self.left -= end - start
        raw = read_past(self.fd, end - start, start, self.bad)
        for sector in range(start // 512 * 512, end, 512):
            chunk = raw[max(sector - start, 0) : sector + 512 - start]
            if chunk and not chunk.strip(b"\0"):
                return True
        return False

    def _island(self, first: int, confirmed: int, offset: int, previous_index: int) -> Optional[int]:
        """Return the first candidate of a chain that ends at further damage but cannot be inside one record, or None."""
        stop = confirmed if confirmed >= 0 else len(self.offsets)
        until = self.offsets[confirmed] if confirmed >= 0 else self.data_end
        next_index = self._first_index(confirmed) if confirmed >= 0 and previous_index else 0
        if until - offset <= LONGEST_REQUEST and next_index - previous_index <= 2:
            return None
        visited = bytearray(stop)
        for begin in range(first, stop):
            number = begin
            chain: List[int] = []
            while 0 <= number < stop and not visited[number]:
                visited[number] = 1
                chain.append(number)
                following = self._at(self.ends[number])
                if following < 0 or following >= stop:
                    break
                if not self._goes_on(number, following):
                    break
                number = following
            if len(chain) < 2:
                continue
            size = self.ends[chain[-1]] - self.offsets[begin]
            if size > LONGEST_REQUEST:
                return begin
            max_hidden = (until - offset - size) // LEAST_ENTRY
            if (
                next_index
                and next_index - previous_index - 2 > max_hidden
                and self._within(chain, previous_index, next_index)
            ):
                return begin
        return None

    def _first_index(self, number: int) -> int:
        """Return the raft index of the first entry in the confirmed chain that starts at candidate ``number``, or 0."""
        while number >= 0:
            if self.kinds[number] == ENTRY:
                header = entry_head(self._data(number))
                return header[1] if header else 0
            number = self._at(self.ends[number])
        return 0

    def _within(self, chain: List[int], previous_index: int, next_index: int) -> bool:
        """Return whether a chain's entries are consecutive and strictly between ``previous_index`` and ``next_index``."""
        last = previous_index
        for number in chain:
            if self.kinds[number] == ENTRY:
                header = entry_head(self._data(number))
                if (
                    header is None
                    or header[1] >= next_index
                    or (header[1] != last + 1 if last > previous_index else header[1] <= previous_index)
                ):
                    return False
                last = header[1]
        return last > previous_index
