"""Flip a single bit in a db, a meta bucket value, a WAL file or a ``.snap`` file."""

from collections.abc import Callable
from pathlib import Path
from random import Random

from requorum.features.rehearsal.damage import NotApplicable, flip_bit
from tests.damage import rawdisk


def _db(data_dir: Path) -> Path:
    return data_dir / "member" / "snap" / "db"


def meta_bit_positions(data_dir: Path) -> list[tuple[str, int, int]]:
    """Return (key, byte offset in the db, bit) for every bit of every value in the meta bucket."""
    try:
        values = rawdisk.meta_values(_db(data_dir))
    except (rawdisk.Unreadable, OSError) as err:
        raise NotApplicable(f"no meta bucket: {err}") from err
    return [
        (name.decode(errors="replace"), offset + byte, bit)
        for name, (offset, value) in values.items()
        for byte in range(len(value))
        for bit in range(8)
    ]


def flip_meta_value(data_dir: Path, rng: Random) -> None:
    """Flip a bit in the consistent index, term, confState, a compact revision or the storage version."""
    positions = meta_bit_positions(data_dir)
    if not positions:
        raise NotApplicable("an empty meta bucket")
    # Choose the key first, because confState alone has as many bits as all other values together.
    key = rng.choice(sorted({name for name, _, _ in positions}))
    _, offset, bit = rng.choice([position for position in positions if position[0] == key])
    flip(_db(data_dir), offset, bit)


META_BIT_NAME = "bit {} of the meta bucket"
"""The name template for damage that flips one specific bit of the meta bucket's values."""


def meta_bit_number(name: str) -> int | None:
    """Return the bit number in a damage name, or None if the name does not match ``META_BIT_NAME``."""
    before, after = META_BIT_NAME.split("{}")
    inner = name.removeprefix(before).removesuffix(after)
    return int(inner) if name == META_BIT_NAME.format(inner) and inner.isdigit() else None


def flip_meta_bit(data_dir: Path, number: int) -> None:
    """Flip bit ``number`` of the meta bucket's values. Raise NotApplicable if it is out of range."""
    positions = meta_bit_positions(data_dir)
    if number >= len(positions):
        raise NotApplicable(f"there are {len(positions)} bits")
    _, offset, bit = positions[number]
    flip(_db(data_dir), offset, bit)


def flip_consistent_index(data_dir: Path, rng: Random) -> None:
    """Flip a bit in the low four bytes of the consistent index, so that the result is still plausible."""
    positions = [position for position in meta_bit_positions(data_dir) if position[0] == "consistent_index"]
    if not positions:
        raise NotApplicable("no consistent index")
    _, offset, bit = rng.choice(positions[-32:])
    flip(_db(data_dir), offset, bit)


def flip(path: Path, offset: int, bit: int) -> None:
    """Flip bit ``bit`` of byte ``offset``."""
    with path.open("r+b") as file:
        file.seek(offset)
        byte = file.read(1)[0]
        file.seek(offset)
        file.write(bytes([byte ^ 1 << bit]))


def flip_db(data_dir: Path, rng: Random) -> None:
    """Flip a random bit in a nonzero page of the db."""
    path = _db(data_dir)
    if not path.exists() or not path.stat().st_size:
        raise NotApplicable("no db")
    raw = path.read_bytes()
    while True:  # skip the zeros that etcd preallocates
        offset = rng.randrange(len(raw))
        page = raw[offset // 4096 * 4096 :][:4096]
        if page.strip(b"\0"):
            flip_bit(path, offset, rng)
            return


def flip_wal(data_dir: Path, rng: Random) -> None:
    """Flip a random bit in the header or data of a WAL record."""
    files = [path for path in rawdisk.wal_files(data_dir) if path.suffix == ".wal"]
    if not files:
        raise NotApplicable("no WAL file")
    path = rng.choice(files)
    last = 0
    for record in rawdisk.records(path):
        last = record.end
    if not last:
        raise NotApplicable("no record")
    flip_bit(path, rng.randrange(last), rng)


def flip_record_header(data_dir: Path, rng: Random) -> None:
    """Flip a random bit in a WAL record's length, type or checksum."""
    files = [path for path in rawdisk.wal_files(data_dir) if path.suffix == ".wal"]
    records = [record for path in files for record in rawdisk.records(path)]
    if not records:
        raise NotApplicable("no record")
    hit = rng.choice(records)
    flip_bit(hit.path, rng.randrange(hit.offset, max(hit.data_at, hit.offset + 12)), rng)


def flip_snap(data_dir: Path, rng: Random) -> None:
    """Flip a random bit in a .snap file."""
    files = sorted((data_dir / "member" / "snap").glob("*.snap"))
    if not files:
        raise NotApplicable("no .snap file")
    path = rng.choice(files)
    flip_bit(path, rng.randrange(path.stat().st_size), rng)


Flip = Callable[[Path, Random], None]
DB: dict[str, Flip] = {
    "bit in the meta bucket": flip_meta_value,
    "bit of the consistent index": flip_consistent_index,
    "bit in the db": flip_db,
}
WAL: dict[str, Flip] = {
    "bit in the log": flip_wal,
    "bit in a record's head": flip_record_header,
    "bit in a .snap": flip_snap,
}
ALL = {**DB, **WAL}
