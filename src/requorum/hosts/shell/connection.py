"""A host that has no Python: what is done there is done by plain shell and coreutils, over the same ssh.

A function of ours that acts on a host has a counterpart here, or is made of such functions (then it runs on this machine,
and each of its parts there), or cannot be done on such a host, which is then said. Files are read whole; what reads
etcd's files in depth is the survey's (:mod:`requorum.survey.member.shell_fallback`).
"""

import contextlib
import errno
import hashlib
import os
import shlex
import signal
from collections.abc import Callable, Collection, Sequence
from pathlib import Path
from typing import IO, Any, NoReturn, ParamSpec, TypeVar
from urllib.parse import urlsplit

from requorum import shell_scripts
from requorum.errors import RequorumError
from requorum.etcdfiles import ownfiles
from requorum.hosts import timeouts
from requorum.hosts.credentials import Credentials
from requorum.hosts.rpc import codec, validation
from requorum.hosts.rpc.client import Lost
from requorum.hosts.shell.root_shells import Overran, RootShells
from requorum.hosts.ssh import client
from requorum.hosts.ssh.client import Opener
from requorum.hosts.system import (
    append_only,
    cleanup,
    commands,
    cri,
    files,
    flock,
    member_files,
    mounts,
    net,
    processes,
)
from requorum.hosts.system.commands import Completed
from requorum.hosts.system.flock import Worker
from requorum.hosts.system.processes import Holder

P = ParamSpec("P")
T = TypeVar("T")

MISSING, EXISTS, DENIED = 44, 45, 49
"""The exit statuses with which a script reports ENOENT, EEXIST and EACCES."""
_NOTE = {MISSING: errno.ENOENT, EXISTS: errno.EEXIST, DENIED: errno.EACCES}
MUST_BE_READABLE = shell_scripts.load("hosts/shell/scripts/require_readable.sh")
"""Exits with MISSING or DENIED unless the file or directory ``$1`` can be read."""


def tag_of(connection: str, held: Collection[str] = ()) -> str:
    """Return the tag for a connection's processes: its id, a colon, and a digest of each path that it holds.

    Without an agent nothing can keep a file locked, so the tags show who holds what.
    """
    return f"{connection}:{','.join(_digests(held))}"


def _digests(paths: Collection[str]) -> list[str]:
    return sorted(hashlib.sha256(os.fsencode(path)).hexdigest()[:16] for path in paths)


class Shell:
    """One such host. Calls may come from any thread. Scripts run in ``shells``; without those, each is a session of its own.

    ``overran``: something did not end in time, and may go on there: before anything else is done it must be waited for.
    """

    local = False
    has_python = False
    why_bare = ""
    credentials: Credentials | None = None

    def __init__(self, name: str, opener: Opener, shells: RootShells | None = None) -> None:
        self.name = name
        self._opener = opener
        self._shells = shells
        self.overran = False

    def call(self, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Do there what a function does; RequorumError where that needs a Python."""
        twin: Any = SHELL_FALLBACKS.get(function)
        if twin is not None:
            result: T = twin(self, *args, **kwargs)
            return result
        if not timeouts.is_composite(function):
            raise RequorumError(
                f"{self.name}: {function.__name__.replace('_', ' ')} needs a Python there, and it has none",
                hint="install python3 on it, or let another host do it",
            )
        with timeouts.on(self):
            return function(*args, **kwargs)

    def sh(self, script: str, *words: object, data: bytes = b"", seconds: float = 120.0) -> tuple[int, bytes, str]:
        """Run a script; returns its status, its output, and the end of what it said."""
        texts = [os.fspath(word) if isinstance(word, Path) else str(word) for word in words]
        try:
            return (self._shells.run if self._shells else self._run_once)(script, texts, data, seconds)
        except Overran:
            self.overran = True
            raise
        except codec.WireFault as err:
            raise RequorumError(f"{self.name}: {err}") from err

    def _run_once(self, script: str, words: Sequence[str], data: bytes, seconds: float) -> tuple[int, bytes, str]:
        session = self._opener(script, words)
        timer = client.killer(session, seconds)
        try:
            with contextlib.suppress(OSError):
                session.stdin.write(data)
                session.stdin.close()
            out = validation.read_all(session.stdout)
            status = session.end(5)
        except codec.WireFault:
            session.process.kill()
            session.end()
            raise
        finally:
            timer.cancel()
        if status in (255, -signal.SIGKILL):
            kind = Lost if status == 255 else Overran
            raise kind(f"{self.name}: the connection dropped: {session.said()[-200:]}", hosts=(self.name,))
        return status, out, session.said()

    def do(self, script: str, *words: object, data: bytes = b"", seconds: float = 120.0) -> str:
        """Run a script that must succeed; raises OSError with what it said."""
        status, out, err = self.sh(script, *words, data=data, seconds=seconds)
        if status:
            number = _NOTE.get(status, errno.EIO)
            text = os.strerror(number) if status in _NOTE else err.splitlines()[-1] if err else f"status {status}"
            raise OSError(number, text, str(words[0]) if words else None)
        return out.decode(errors="replace")

    def hold(self, path: str) -> None:
        """The connection that carries this waits for what others left behind."""

    def wait_for_others(self, tag: str, tell: Callable[[str], object] = str, paths: Collection[str] = ()) -> None:
        """Wait until no process is left of another connection than ``tag``'s that holds one of ``paths`` (:func:`tag_of`).

        A tag of version 0.2.0 does not show what it holds, so it is always waited for.
        """
        flock.wait(self.name, lambda: self._other(tag, paths), tell)

    def show_tag_while(self, pid: int) -> None:
        """Keep a process with the current tag alive for as long as ``pid``, so that others see it between two scripts too."""
        self.do('sh -c "$1" requorum-hold "$2" </dev/null >/dev/null 2>&1 &', _script("keep_tag_visible"), pid)

    def _other(self, tag: str, paths: Collection[str]) -> Worker | None:
        """What is at work there over another connection, if it does not end at once."""
        said = self.do(
            _script("find_lock_holder"), tag.partition(":")[0], int(flock.TRY_SECONDS), " ".join(_digests(paths))
        ).strip()
        if not said:
            return None
        pid, seconds, doing = f"{said} ".split(" ", 2)  # a process that is ending has no command line
        return Worker(pid=int(pid), doing=doing.strip(), seconds=float(seconds))

    def read_from(self, path: str, offset: int) -> "contextlib.AbstractContextManager[IO[bytes]]":
        """A file's bytes from an offset on."""
        if self._shells:
            return self._shells.read_from(path, offset)
        return client.read_from(self._opener, self.name, path, offset)

    def append_to(self, path: str) -> "contextlib.AbstractContextManager[IO[bytes]]":
        """A file to append to."""
        return client.append_to(self._opener, self.name, path)

    def close(self) -> None:
        """End the open shells. Whoever opens the sessions ends the connection."""
        if self._shells:
            self._shells.close()


def _script(name: str) -> str:
    return shell_scripts.load(f"hosts/shell/scripts/{name}.sh")


def _run(
    host: Shell, argv: Sequence[Any], *, seconds: float, env: Any = None, cwd: str | None = None, **_: bool
) -> Completed:
    words = [os.fspath(word) for word in argv]
    # Variables may hold secrets, so they travel on standard input: every user of the host can read a command line.
    exports = shlex.join(["export", *(f"{key}={value}" for key, value in env.items())]) if env else ""
    command = ["sh", "-c", 'eval "$(cat)" && exec "$@" </dev/null', "sh", *words] if env else words
    arguments = (cwd or "/", f"{seconds:.1f}", "yes" if env else "", f"PATH={commands.PATH}", *command)
    status, out, err = host.sh(_script("run"), *arguments, data=os.fsencode(exports), seconds=seconds + 30)
    if status == 124:
        raise commands.TimedOut(words, f"did not end within {seconds:.0f} s", err)
    if status in (126, 127):
        raise commands.NotFound(words, f"cannot be run: {err or 'it is not there'}")
    if 128 < status <= 128 + 64:  # Linux's SIGRTMAX, whatever this machine runs
        raise commands.Killed(words, f"was killed by signal {status - 128}", err)
    if status:
        raise commands.ExitedNonZero(words, f"failed with status {status}", err or out.decode(errors="replace"))
    return Completed(out=out.decode(errors="replace"), err=err)


def _which(host: Shell, name: str, folders: Sequence[Any]) -> Path | None:
    path = host.do(_script("find_executable"), name, *folders).strip()
    return Path(path) if path else None


def _read_file(host: Shell, path: Path) -> bytes:
    data = _read_begin(host, path, files.MOST_READ + 1)
    if len(data) > files.MOST_READ:
        raise OSError(errno.EFBIG, os.strerror(errno.EFBIG), str(path))
    return data


def _read_begin(host: Shell, path: Path, size: int) -> bytes:
    status, out, err = host.sh(_script("read_head"), path, size)
    if status:
        number = _NOTE.get(status, errno.EINVAL)
        raise OSError(number, os.strerror(number) if status in _NOTE else err or "not a regular file", str(path))
    return out


def _names_in(host: Shell, path: Path) -> list[str]:
    return host.do('[ -d "$1" ] || exit 0; ls -A1 -- "$1"', path).splitlines()


def _unresolved(host: Shell, names: Sequence[str]) -> tuple[str, ...]:
    lost = host.do(_script("find_unresolvable"), int(net.RESOLVE_SECONDS), *names).split()
    return tuple(name for name in names if name in lost)


def _local(host: Shell, names: Sequence[str]) -> tuple[str, ...]:
    addresses = host.do(_script("find_local_names"), int(net.RESOLVE_SECONDS), *names).split()
    return tuple(name for name in names if name in addresses)


def _append(host: Shell, path: Path, raw: bytes) -> bool:
    return host.do(_script("append_durably"), path, data=raw).strip() == "yes"


def _reserve(host: Shell, path: Path, size: int) -> None:
    status, out, said = host.sh(_script("reserve"), path, size)
    if status and b"not supported" not in out:
        number = errno.ENOSPC if b"No space" in out else errno.EIO
        raise OSError(number, said or commands.last_line(out.decode(errors="replace")), str(path))


def _holders(host: Shell, folders: list[Path]) -> tuple[Holder, ...]:
    lines = [line.partition(" ") for line in host.do(_script("find_holders"), *folders).splitlines()]
    return tuple(Holder(pid=int(pid), command=command.strip(), locks=False, ports=()) for pid, _, command in lines)


def _threads(host: Shell, pid: int) -> tuple[processes.Thread, ...]:
    rows = [line.split() for line in host.do(_script("list_threads"), pid).splitlines()]
    return tuple(
        processes.Thread(pid=pid, id=int(number), state=state, waits=int(waits)) for number, state, waits in rows
    )


def _commands(host: Shell) -> tuple[processes.Command, ...]:
    lines = [line.split(" ", 2) for line in host.do(_script("list_processes")).split("\n") if line[:1].isdigit()]
    return tuple(
        processes.Command(
            pid=int(pid), words=tuple(words.replace("\x1e", "\n").rstrip("\x1f").split("\x1f")), on_host=on_host == "1"
        )
        for pid, on_host, words in lines
    )


def _remove_run(host: Shell, folder: Path, data_dir: Path, wal_dir: Path) -> tuple[str, ...]:
    names = (" ".join(cleanup.TREES), ownfiles.FILES, ownfiles.FOLDERS, ownfiles.WAL)
    return tuple(sorted(host.do(_script("remove_run"), folder, data_dir, wal_dir, *names, seconds=600).splitlines()))


def _name_regex(wal: bool, others: bool = False) -> str:
    """Return a regular expression for the names that :func:`member_files.list_names` selects."""
    return "[^/]*" if others else ownfiles.WAL if wal else ownfiles.SNAP


def _list_sizes(host: Shell, folder: Path, *, log: bool) -> tuple[str, ...]:
    return tuple(host.do(_script("list_sizes"), folder, _name_regex(log)).splitlines())


def _break_hard_links(host: Shell, folder: Path, work: Path, *, log: bool) -> int:
    return int(host.do(_script("break_hard_links"), folder, work, _name_regex(log), seconds=3600))


def _move(host: Shell, source: Path, target: Path, work: Path, *, log: bool, others: bool = False) -> int:
    return int(host.do(_script("move"), source, target, work, _name_regex(log, others), seconds=600))


def _copy(host: Shell, source: Path, target: Path, work: Path, *, log: bool) -> int:
    return int(host.do(_script("copy"), source, target, work, _name_regex(log), seconds=3600))


def _difference(host: Shell, source: Path, copied: Path, *, log: bool) -> str:
    return host.do(_script("find_difference"), source, copied, _name_regex(log), seconds=3600).strip()


def _put_in(host: Shell, tree: Path, folder: Path, displaced: Path | None = None) -> None:
    host.do(_script("install_tree"), tree, folder, displaced or "", seconds=600)


def _size_if_there(host: Shell, path: Path) -> int:
    return int(host.do('[ -f "$1" ] && stat -c %s -- "$1" || echo 0', path))


def _newest_aside(host: Shell, path: Path) -> Path:
    found = host.do(_script("locate_config"), path)
    return Path(found.strip()) if found.strip() else path


def _answers(host: Shell, url: str, seconds: float = net.ANSWER_SECONDS) -> bool:
    parts = urlsplit(url)
    status, _, _ = host.sh(_script("probe_port"), parts.hostname or "localhost", parts.port or 2379, seconds)
    return status == 0


def _no_http(url: str) -> NoReturn:
    raise net.probe_error(url, "the host has no Python")


SHELL_FALLBACKS: dict[Callable[..., Any], Callable[..., Any]] = {
    commands.run: _run,
    commands.which: _which,
    net.clock: lambda host: float(host.do("date +%s.%N")),
    net.metrics: lambda host, url, ca, cert, key: _no_http(f"{url}/metrics"),
    net.healthy: lambda host, url, ca, cert, key: _no_http(f"{url}/health"),
    net.ready: lambda host, url: "" if _answers(host, url) else f"nothing listens at {url}",
    net.answers: _answers,
    net.unresolved: _unresolved,
    net.local: _local,
    files.read_file: _read_file,
    files.read_begin: _read_begin,
    files.read_end: lambda host, path, size: files.whole_lines(
        host.do('tail -c "$2" -- "$1"', path, size + 1).encode(), size
    ),
    files.there: lambda host, path: host.do('if [ -e "$1" ] || [ -L "$1" ]; then echo yes; fi', path) != "",
    files.names_in: _names_in,
    files.newest_aside: _newest_aside,
    files.make_dir: lambda host, path, mode=0o700: host.do(_script("make_dir"), path, f"{mode:o}"),
    files.write_durably: lambda host, path, data, mode=0o600: host.do(
        _script("write_durably"), path, f"{mode:o}", data=data
    ),
    files.write_like: lambda host, path, data, like: host.do(_script("write_with_metadata"), path, like, data=data),
    files.create_exclusively: lambda host, path, data: (
        host.do(_script("create_exclusively"), path, data=data).strip() == "yes"
    ),
    files.rename_durably: lambda host, source, target: host.do(_script("rename_durably"), source, target),
    files.replace_durably: lambda host, source, target: host.do(_script("replace_durably"), source, target),
    files.link_durably: lambda host, source, target: host.do('ln -P -- "$1" "$2" && sync "${2%/*}"', source, target),
    files.keep_aside: lambda host, path, run: host.do(_script("keep_original"), path, run),
    files.put_back: lambda host, path, run: host.do(_script("restore_original"), path, run),
    files.remove_made: lambda host, path: host.do(_script("remove_created"), path, seconds=600),
    files.remove_if_empty: lambda host, folder: host.do('rmdir -- "$1" 2>/dev/null; exit 0', folder),
    cleanup.remove_run: _remove_run,
    member_files.move: _move,
    member_files.copy: _copy,
    member_files.difference: _difference,
    member_files.put_in: _put_in,
    member_files.sizes_of: _list_sizes,
    member_files.part_from_others: _break_hard_links,
    member_files.locked: lambda host, paths: host.do(_script("find_immutable"), *paths),
    member_files.trial: lambda host, folder, kept, room: host.do(
        _script("probe_set_aside"), folder, kept, room, seconds=600
    ).strip(),
    mounts.own_tree_like: lambda host, path, like: host.do(_script("copy_ownership"), path, like),
    mounts.sync_tree: lambda host, path: host.do('exec sync -f -- "$1"', path, seconds=600),
    files.sha256_of: lambda host, path: host.do('sha256sum -- "$1" | cut -d" " -f1', path, seconds=1800).strip(),
    files.size_of: lambda host, path: int(host.do(_script("read_size"), path)),
    files.size_if_there: _size_if_there,
    files.finish_part: lambda host, part, target, sha256, found="": (
        host.do(_script("finish_transfer"), part, target, sha256, seconds=1800).strip() == "yes"
    ),
    files.free_bytes: lambda host, path: int(host.do(_script("measure_free_space"), path)),
    files.may_write: lambda host, folder, user: host.do(_script("check_writable"), folder, user).strip() == "yes",
    append_only.append_durably: _append,
    append_only.append_if_there: _append,
    append_only.reserve: _reserve,
    files.make_executable: lambda host, path: host.do('exec chmod 700 -- "$1"', path),
    processes.holders_of: _holders,
    processes.threads_of: _threads,
    processes.commands: _commands,
    processes.serving: lambda host, port: (),
    cri.refuses: lambda host, socket: host.do('[ -S "$1" ] || echo no', socket) != "",
    processes.signal_to: lambda host, pid, number: host.do('kill -"$2" "$1" 2>/dev/null; exit 0', pid, int(number)),
}
"""What a function of ours is on such a host."""
