"""Run the age program, for the kinds of key that the library lacks: post-quantum, plugins and large RSA keys."""

import contextlib
import functools
import os
import re
import selectors
import shutil
import subprocess
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from typing import IO

from requorum.hosts.parallel import Task
from requorum.survey.datafiles.workspace import BLOCK_BYTES

IDLE_SECONDS = 900
"""Long enough for a person to unlock a hardware key, and for the input's own timeouts to expire first."""
INSTALL_HINT = "install age (1.3 or later for post-quantum keys) and any plugin that the key needs"


class AgeFailed(Exception):
    """The program is missing or has failed. The message includes no part of a key."""


def encrypt(blocks: Iterable[bytes], recipients: Sequence[str]) -> Iterator[bytes]:
    """Yield the encrypted blocks. Raises AgeFailed, or the error of ``blocks``."""
    return _run(["-e", *(word for recipient in recipients for word in ("-r", recipient))], blocks)


def decrypt(blocks: Iterable[bytes], identities: Sequence[bytes]) -> Iterator[bytes]:
    """Yield the decrypted blocks, which are complete only if the iteration ends. The keys reach age through pipes."""
    with contextlib.ExitStack() as stack:
        pipes = []
        for identity in identities:
            reader, writer = os.pipe()
            stack.callback(os.close, reader)
            Task(functools.partial(_feed, os.fdopen(writer, "wb"), [identity]), daemon=True)
            pipes.append(reader)
        yield from _run(["-d", *(word for fd in pipes for word in ("-i", f"/dev/fd/{fd}"))], blocks, pipes)


def _run(args: Sequence[str], blocks: Iterable[bytes], pipes: Sequence[int] = ()) -> Iterator[bytes]:
    if not (program := shutil.which("age")):
        raise AgeFailed("the age program is not installed")
    with tempfile.TemporaryFile() as errors:
        try:
            child = subprocess.Popen(
                [program, *args], stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=errors, pass_fds=pipes
            )
        except OSError as err:
            raise AgeFailed(f"cannot start {program}: {err.strerror}") from err
        stdin, stdout = child.stdin, child.stdout
        assert stdin
        assert stdout
        feeding = Task(lambda: _feed(stdin, blocks), daemon=True)
        try:
            while block := _read(stdout):
                yield block
            if child.wait():
                errors.seek(0)
                first = errors.read(1000).decode(errors="replace").partition("\n")[0].removeprefix("age: error: ")
                raise AgeFailed("age failed: " + re.sub(r'"[^"]*"?|(?i:AGE-[SP])\S+', "...", first))
            feeding.result()  # age takes an input that ends early for a whole one
        finally:
            child.kill()
            child.wait()
            stdout.close()


def _read(pipe: IO[bytes]) -> bytes:
    with selectors.DefaultSelector() as selector:
        selector.register(pipe, selectors.EVENT_READ)
        if not selector.select(IDLE_SECONDS):
            raise AgeFailed(f"age wrote nothing for {IDLE_SECONDS} seconds; a plugin may be waiting for its device")
    return os.read(pipe.fileno(), BLOCK_BYTES)


def _feed(pipe: IO[bytes], blocks: Iterable[bytes]) -> None:
    with contextlib.suppress(BrokenPipeError), pipe:
        pipe.writelines(blocks)
