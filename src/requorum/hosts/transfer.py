"""Copy a file from one host to several others in parallel, either directly over peer TLS or through this process.

Relayed data is never written to this machine's disk. An interrupted copy resumes from the partial file next to its
target.
"""

import contextlib
import fcntl
import functools
import queue
import secrets
import threading
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO

from requorum.base.errors import RequorumError
from requorum.hosts import batching
from requorum.hosts.connection import Connection
from requorum.hosts.parallel import Task, parallel_map
from requorum.hosts.system import files, peer_transfer
from requorum.hosts.system.peer_transfer import PeerTls

ProgressCallback = Callable[[str, int, int], None]
"""A progress callback that receives the host name, the bytes copied so far and the total size."""

BLOCK_BYTES = 1 << 20
_PIPE_BYTES = 1 << 20
STALL_SECONDS = 120.0


@dataclass(slots=True)
class _Target:
    host: Connection
    path: Path
    offset: int
    blocks: "queue.Queue[bytes | None]" = field(default_factory=lambda: queue.Queue(maxsize=8))
    fault: BaseException | None = None

    @property
    def part(self) -> Path:
        return files.partial_path(self.path)


def copy(
    source: Connection, path: str, targets: Sequence[tuple[Connection, str]], sha256: str, on_progress: ProgressCallback
) -> None:
    """Copy a file to each target through this process, verify its SHA-256, and sync it to disk.

    If a target fails, the others still finish. RequorumError is then raised for the first failed target.
    """
    size = source.call(files.read_size, path)
    pending = [(host, Path(target)) for host, target in targets]
    for _ in range(2):
        transfers = [
            _Target(host, target, host.call(files.read_size_or_zero, files.partial_path(target)))
            for host, target in pending
        ]
        if source.local and all(host.local for host, _ in pending):
            for target in transfers:
                target.host.call(files.remove_created, target.part)
                target.host.call(files.copy_durably, Path(path), target.part)
        else:
            for target in transfers:
                if target.offset > size:
                    target.host.call(files.remove_created, target.part)
                    target.offset = 0
            _stream(source, path, size, transfers, on_progress)
        verified = parallel_map(
            lambda target: target.host.call(files.finish_transfer, target.part, target.path, sha256), transfers
        )
        pending = [(target.host, target.path) for target, intact in zip(transfers, verified, strict=True) if not intact]
        if not pending:
            return
    names = ", ".join(host.name for host, _ in pending)
    raise RequorumError(
        f"{names}: the copied file is corrupt: its SHA-256 does not match {sha256}",
        hint="a disk or the memory on one of these hosts may be failing; resume the run to copy the file again",
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class Peer:
    """A member's host, with the address, port and TLS files that it uses for peer traffic."""

    host: Connection
    address: str
    port: int
    tls: PeerTls


def copy_directly(
    source: Peer, path: str, targets: Sequence[tuple[Peer, str]], sha256: str, on_progress: ProgressCallback
) -> list[Peer]:
    """Copy a file directly from one member's host to others. Return the targets for which the copy failed."""
    token = secrets.token_bytes(peer_transfer.TOKEN_BYTES)

    def serve() -> tuple[int, int]:
        measure = batching.later(source.host, files.read_size, path)
        try:
            port = source.host.call(
                peer_transfer.serve_file, path, source.address, source.port, source.tls, token, len(targets)
            )
        except RequorumError:
            port = 0
        return measure(), port

    size, port = batching.pipelined(source.host, serve)
    if not port:
        return [peer for peer, _ in targets]

    def download(peer: Peer, part: Path, target: Path) -> bool:
        arguments = source.address, port, peer.tls, token, part, size
        digest = batching.expect(sha256, peer.host, peer_transfer.download_file, *arguments)
        return peer.host.call(files.finish_transfer, part, target, sha256, digest)

    def fetch(peer: Peer, target: str) -> bool:
        part = files.partial_path(Path(target))
        ended = threading.Event()
        watch = threading.Thread(target=_report_progress, args=(peer.host, part, size, ended, on_progress), daemon=True)
        watch.start()
        try:
            return batching.pipelined(peer.host, functools.partial(download, peer, part, Path(target)))
        except (RequorumError, OSError):
            return False
        finally:
            ended.set()

    arrived = [False]
    try:
        arrived = parallel_map(lambda pair: fetch(*pair), targets)
    finally:
        if not all(arrived):  # the server stops by itself after its last receiver
            source.host.call(peer_transfer.stop_serving, port)
    return [peer for (peer, _), done in zip(targets, arrived, strict=True) if not done]


def _report_progress(
    host: Connection, part: Path, size: int, ended: threading.Event, on_progress: ProgressCallback
) -> None:
    """Report the progress of a direct transfer by polling the size of the partial file."""
    while not ended.wait(0.5):
        with contextlib.suppress(RequorumError, OSError):
            on_progress(host.name, host.call(files.read_size_or_zero, part), size)
    on_progress(host.name, size, size)


def _stream(source: Connection, path: str, size: int, targets: list[_Target], on_progress: ProgressCallback) -> None:
    start = min((target.offset for target in targets), default=size)
    with source.read_from(path, start) as reader:
        writers = [Task(functools.partial(_write, target, size, on_progress)) for target in targets]
        offset = start
        try:
            _enlarge_pipe(reader)
            while offset < size and (block := reader.read(min(BLOCK_BYTES, size - offset))):
                for target in targets:
                    _enqueue(target, block[max(target.offset - offset, 0) :])
                offset += len(block)
        finally:
            for target in targets:
                _enqueue(target, None)
            for writer in writers:
                writer.wait()
    if offset < size:
        raise RequorumError(f"{source.name}: the transfer of {path} stopped after {offset} of {size} bytes")
    failed = [target for target in targets if target.fault]
    if failed:
        error = failed[0].fault
        if isinstance(error, RequorumError):
            raise error
        raise RequorumError(f"{failed[0].host.name}: {error}") from error


def _enqueue(target: _Target, block: bytes | None) -> None:
    """Queue a block for a target's writer, or None to stop the writer. Failed and stalled targets are skipped."""
    if target.fault is not None:
        return
    try:
        target.blocks.put(block, timeout=STALL_SECONDS)
    except queue.Full:
        target.fault = RequorumError(f"the transfer to {target.host.name} has stalled for {STALL_SECONDS:.0f} s")


def _write(target: _Target, size: int, on_progress: ProgressCallback) -> None:
    written = target.offset
    try:
        with target.host.append_to(str(target.part)) as stream:
            _enlarge_pipe(stream)
            while (block := target.blocks.get(timeout=STALL_SECONDS * 2)) is not None:
                stream.write(block)
                written += len(block)
                on_progress(target.host.name, written, size)
    except (OSError, RequorumError, queue.Empty) as err:
        target.fault = target.fault or err
        with contextlib.suppress(queue.Empty):
            while True:
                target.blocks.get_nowait()


def _enlarge_pipe(stream: IO[bytes]) -> None:
    with contextlib.suppress(OSError, AttributeError, ValueError):
        fcntl.fcntl(stream.fileno(), fcntl.F_SETPIPE_SZ, _PIPE_BYTES)
