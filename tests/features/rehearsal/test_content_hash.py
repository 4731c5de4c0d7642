"""A file's content hash depends on its bytes, not on whether the file is sparse."""

from pathlib import Path

from requorum.features.rehearsal.wreck import content_hash

SIZE = 1 << 20


def sparse_file_hash(path: Path, *written: tuple[int, bytes]) -> str:
    """Write a sparse file with the given (offset, data) pairs, and return its content hash."""
    with path.open("wb") as file:
        file.truncate(SIZE)
        for offset, data in written:
            file.seek(offset)
            file.write(data)
    return content_hash(path)


def test_written_zeros_and_holes_hash_the_same(tmp_path: Path) -> None:
    raw = bytearray(SIZE)
    raw[300_000:300_003] = b"abc"
    (tmp_path / "whole").write_bytes(raw)
    assert content_hash(tmp_path / "whole") == sparse_file_hash(tmp_path / "a", (300_000, b"abc"))


def test_any_change_in_content_or_size_changes_the_hash(tmp_path: Path) -> None:
    path = tmp_path / "a"
    hashes = [
        sparse_file_hash(path),
        sparse_file_hash(path, (300_000, b"a")),
        sparse_file_hash(path, (300_001, b"a")),
        sparse_file_hash(path, (300_000, b"b")),
        sparse_file_hash(path, (300_000, b"a"), (SIZE - 1, b"a")),
        sparse_file_hash(path, (300_000, b"a"), (SIZE, b"\0")),
    ]
    assert len(set(hashes)) == len(hashes)
