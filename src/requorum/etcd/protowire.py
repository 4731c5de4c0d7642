"""A minimal codec for the protobuf wire format. etcd stores few message types, and their fields are stable."""

from typing import Iterator, Tuple, Union

from requorum.etcd.checksum import Buffer

VARINT, FIXED64, BYTES, FIXED32 = 0, 1, 2, 5


class WireError(ValueError):
    """The data is not a valid protobuf message."""


def read_varint(data: Buffer, position: int) -> Tuple[int, int]:
    """Return the unsigned varint at ``position`` and the offset of the next byte."""
    end = len(data)
    if position < end and data[position] < 0x80:  # most varints have one byte
        return data[position], position + 1
    value = shift = 0
    while True:
        if position >= end:
            raise WireError("a protobuf varint is truncated")
        byte = data[position]
        position += 1
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            if value >> 64:
                raise WireError("a protobuf varint is longer than 64 bits")
            return value, position
        shift += 7
        if shift > 63:
            raise WireError("a protobuf varint is longer than 64 bits")


def fields(data: Buffer) -> Iterator[Tuple[int, int, Union[int, bytes]]]:
    """Yield (field number, wire type, value) for each field of a message. The value is bytes unless it is a varint.

    This runs for every WAL entry, so varints of up to two bytes are decoded inline.
    """
    raw = data if isinstance(data, bytes) else bytes(data)
    offset, end = 0, len(raw)
    while offset < end:
        tag = raw[offset]
        offset += 1
        if tag > 0x7F:
            tag, offset = read_varint(raw, offset - 1)
        wire = tag & 7
        if tag < 8:
            raise WireError("invalid protobuf field number 0")
        if wire in (BYTES, VARINT):
            if offset < end and raw[offset] < 0x80:
                value = raw[offset]
                offset += 1
            elif offset + 1 < end and raw[offset + 1] < 0x80:
                value = raw[offset] & 0x7F | raw[offset + 1] << 7
                offset += 2
            else:
                value, offset = read_varint(raw, offset)
            if wire == VARINT:
                yield tag >> 3, wire, value
                continue
        elif wire == FIXED64:
            value = 8
        elif wire == FIXED32:
            value = 4
        else:
            raise WireError(f"unsupported protobuf wire type {wire}")
        if value > end - offset:
            raise WireError("a protobuf field is truncated")
        yield tag >> 3, wire, raw[offset : offset + value]
        offset += value


def signed(value: int) -> int:
    """Interpret an unsigned 64-bit value as an int64."""
    return value - (1 << 64) if value >> 63 else value


def varint(value: int) -> bytes:
    """Encode a 64-bit integer as a varint, using two's complement for negative values."""
    value &= 0xFFFFFFFFFFFFFFFF
    encoded = bytearray()
    while value > 0x7F:
        encoded.append(value & 0x7F | 0x80)
        value >>= 7
    encoded.append(value)
    return bytes(encoded)


def int_field(number: int, value: int) -> bytes:
    """Encode a varint field."""
    return varint(number << 3) + varint(value)


def bytes_field(number: int, value: Buffer) -> bytes:
    """Encode a length-delimited field."""
    return varint(number << 3 | BYTES) + varint(len(value)) + bytes(value)
