"""Run host functions with a POSIX shell and coreutils on a host that has no usable Python.

:data:`SHELL_FALLBACKS` maps each supported function to its shell implementation. A composite function runs on this
machine and forwards its primitive calls to the host. Any other function raises an error. The fallbacks that parse
etcd's files are in :mod:`requorum.survey.member.shell_fallback`.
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
"""A script prefix that exits with MISSING or DENIED unless the file or directory ``$1`` is readable."""


def tag_of(connection: str, held: Collection[str] = ()) -> str:
    """Return the tag for a connection's processes: the connection id, a colon, and a digest of each locked path.

    Without an agent, no process can keep a file locked. Connections read each other's tags instead.
    """
    return f"{connection}:{','.join(_digests(held))}"


def _digests(paths: Collection[str]) -> list[str]:
    return sorted(hashlib.sha256(os.fsencode(path)).hexdigest()[:16] for path in paths)


class Shell:
    """A thread-safe connection to a host without Python.

    Scripts run in the persistent ``shells`` if given, and otherwise in one ssh session each. ``timed_out`` is set if a
    script timed out and may still be running. The owner must then wait for that script before starting other work.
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
        """Run a function through the shell fallbacks. Raises RequorumError if the function needs Python on the host."""
        fallback: Any = SHELL_FALLBACKS.get(function)
        if fallback is not None:
            result: T = fallback(self, *args, **kwargs)
            return result
        if not timeouts.is_composite(function):
            raise RequorumError(
                f"{self.name}: the operation '{function.__name__.replace('_', ' ')}' needs Python, but the host "
                "has no usable Python",
                hint="install python3 on the host, or use a different host",
            )
        with timeouts.on(self):
            return function(*args, **kwargs)

    def sh(self, script: str, *words: object, data: bytes = b"", seconds: float = 120.0) -> tuple[int, bytes, str]:
        """Run a script, and return its exit status, its output and the end of its standard error."""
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
            stdout = validation.read_all(session.stdout)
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
        return status, stdout, session.said()

    def do(self, script: str, *words: object, data: bytes = b"", seconds: float = 120.0) -> str:
        """Run a script and return its output. Raises OSError with the script's error message if it fails."""
        status, stdout, err = self.sh(script, *words, data=data, seconds=seconds)
        if status:
            number = _NOTE.get(status, errno.EIO)
            text = os.strerror(number) if status in _NOTE else err.splitlines()[-1] if err else f"status {status}"
            raise OSError(number, text, str(words[0]) if words else None)
        return stdout.decode(errors="replace")

    def hold(self, path: str) -> None:
        """Do nothing, because the ssh connection that owns this shell handles locking."""

    def wait_for_others(self, tag: str, tell: Callable[[str], object] = str, paths: Collection[str] = ()) -> None:
        """Wait until no process of another connection holds any of ``paths``. ``tag`` identifies this connection.

        Tags set by requorum 0.2.0 do not list their paths, so those processes are always waited for.
        """
        flock.wait(self.name, lambda: self._other(tag, paths), tell)

    def show_tag_while(self, pid: int) -> None:
        """Keep a tagged process running as long as ``pid`` runs, so that the locks stay visible between scripts."""
        self.do('sh -c "$1" requorum-hold "$2" </dev/null >/dev/null 2>&1 &', _script("keep_tag_visible"), pid)

    def _other(self, tag: str, paths: Collection[str]) -> Worker | None:
        """Return a process of another connection that still holds one of ``paths`` after a short wait, or None."""
        output = self.do(
            _script("find_lock_holder"), tag.partition(":")[0], int(flock.TRY_SECONDS), " ".join(_digests(paths))
        ).strip()
        if not output:
            return None
        pid, seconds, command = f"{output} ".split(" ", 2)  # an exiting process has no command line
        return Worker(pid=int(pid), doing=command.strip(), seconds=float(seconds))

    def read_from(self, path: str, offset: int) -> "contextlib.AbstractContextManager[IO[bytes]]":
        """Open a file on the host for reading, starting at byte ``offset``."""
        if self._shells:
            return self._shells.read_from(path, offset)
        return client.read_from(self._opener, self.name, path, offset)

    def append_to(self, path: str) -> "contextlib.AbstractContextManager[IO[bytes]]":
        """Open a file on the host for appending."""
        return client.append_to(self._opener, self.name, path)

    def close(self) -> None:
        """Close the persistent shells. The underlying ssh connection is left for its owner to close."""
        if self._shells:
            self._shells.close()


def _script(name: str) -> str:
    return shell_scripts.load(f"hosts/shell/scripts/{name}.sh")


def _run(
    host: Shell, argv: Sequence[Any], *, seconds: float, env: Any = None, cwd: str | None = None, **_: bool
) -> Completed:
    args = [os.fspath(word) for word in argv]
    # Send the variables on standard input: they may contain secrets, and any user on the host can read a command line.
    exports = shlex.join(["export", *(f"{key}={value}" for key, value in env.items())]) if env else ""
    command = ["sh", "-c", 'eval "$(cat)" && exec "$@" </dev/null', "sh", *args] if env else args
    arguments = (cwd or "/", f"{seconds:.1f}", "yes" if env else "", f"PATH={commands.PATH}", *command)
    status, stdout, err = host.sh(_script("run"), *arguments, data=os.fsencode(exports), seconds=seconds + 30)
    if status == 124:
        raise commands.TimedOut(args, f"timed out after {seconds:.0f} s", err)
    if status in (126, 127):
        raise commands.NotFound(args, f"could not be started: {err or 'not found'}")
    if 128 < status <= 128 + 64:  # 64 is SIGRTMAX on Linux; this machine's value may differ
        raise commands.Killed(args, f"was killed by signal {status - 128}", err)
    if status:
        raise commands.ExitedNonZero(args, f"failed with status {status}", err or stdout.decode(errors="replace"))
    return Completed(out=stdout.decode(errors="replace"), err=err)


def _which(host: Shell, name: str, directories: Sequence[Any]) -> Path | None:
    path = host.do(_script("find_executable"), name, *directories).strip()
    return Path(path) if path else None


def _read_file(host: Shell, path: Path) -> bytes:
    data = _read_begin(host, path, files.MOST_READ + 1)
    if len(data) > files.MOST_READ:
        raise OSError(errno.EFBIG, os.strerror(errno.EFBIG), str(path))
    return data


def _read_begin(host: Shell, path: Path, size: int) -> bytes:
    status, stdout, err = host.sh(_script("read_head"), path, size)
    if status:
        number = _NOTE.get(status, errno.EINVAL)
        raise OSError(number, os.strerror(number) if status in _NOTE else err or "not a regular file", str(path))
    return stdout


def _names_in(host: Shell, path: Path) -> list[str]:
    return host.do('[ -d "$1" ] || exit 0; ls -A1 -- "$1"', path).splitlines()


def _unresolved(host: Shell, names: Sequence[str]) -> tuple[str, ...]:
    unresolvable = host.do(_script("find_unresolvable"), int(net.RESOLVE_SECONDS), *names).split()
    return tuple(name for name in names if name in unresolvable)


def _local(host: Shell, names: Sequence[str]) -> tuple[str, ...]:
    addresses = host.do(_script("find_local_names"), int(net.RESOLVE_SECONDS), *names).split()
    return tuple(name for name in names if name in addresses)


def _append(host: Shell, path: Path, raw: bytes) -> bool:
    return host.do(_script("append_durably"), path, data=raw).strip() == "yes"


def _reserve(host: Shell, path: Path, size: int) -> None:
    status, stdout, err = host.sh(_script("reserve"), path, size)
    if status and b"not supported" not in stdout:
        number = errno.ENOSPC if b"No space" in stdout else errno.EIO
        raise OSError(number, err or commands.last_line(stdout.decode(errors="replace")), str(path))


def _holders(host: Shell, directories: list[Path]) -> tuple[Holder, ...]:
    lines = [line.partition(" ") for line in host.do(_script("find_holders"), *directories).splitlines()]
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
            pid=int(pid), words=tuple(args.replace("\x1e", "\n").rstrip("\x1f").split("\x1f")), on_host=on_host == "1"
        )
        for pid, on_host, args in lines
    )


def _remove_run(host: Shell, directory: Path, data_dir: Path, wal_dir: Path) -> tuple[str, ...]:
    names = (" ".join(cleanup.TREES), ownfiles.FILES, ownfiles.FOLDERS, ownfiles.WAL)
    return tuple(sorted(host.do(_script("remove_run"), directory, data_dir, wal_dir, *names, seconds=600).splitlines()))


def _name_regex(wal: bool, others: bool = False) -> str:
    """Return a regular expression for the names that :func:`member_files.list_names` selects."""
    return "[^/]*" if others else ownfiles.WAL if wal else ownfiles.SNAP


def _list_sizes(host: Shell, directory: Path, *, log: bool) -> tuple[str, ...]:
    return tuple(host.do(_script("list_sizes"), directory, _name_regex(log)).splitlines())


def _break_hard_links(host: Shell, directory: Path, work: Path, *, log: bool) -> int:
    return int(host.do(_script("break_hard_links"), directory, work, _name_regex(log), seconds=3600))


def _move(host: Shell, source: Path, target: Path, work: Path, *, log: bool, others: bool = False) -> int:
    return int(host.do(_script("move"), source, target, work, _name_regex(log, others), seconds=600))


def _copy(host: Shell, source: Path, target: Path, work: Path, *, log: bool) -> int:
    return int(host.do(_script("copy"), source, target, work, _name_regex(log), seconds=3600))


def _difference(host: Shell, source: Path, copied: Path, *, log: bool) -> str:
    return host.do(_script("find_difference"), source, copied, _name_regex(log), seconds=3600).strip()


def _put_in(host: Shell, tree: Path, directory: Path, displaced: Path | None = None) -> None:
    host.do(_script("install_tree"), tree, directory, displaced or "", seconds=600)


def _size_if_there(host: Shell, path: Path) -> int:
    return int(host.do('[ -f "$1" ] && stat -c %s -- "$1" || echo 0', path))


def _newest_aside(host: Shell, path: Path) -> Path:
    output = host.do(_script("locate_config"), path)
    return Path(output.strip()) if output.strip() else path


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
    net.ready: lambda host, url: "" if _answers(host, url) else f"nothing is listening at {url}",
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
    files.write_like: lambda host, path, data, reference: host.do(
        _script("write_with_metadata"), path, reference, data=data
    ),
    files.create_exclusively: lambda host, path, data: (
        host.do(_script("create_exclusively"), path, data=data).strip() == "yes"
    ),
    files.rename_durably: lambda host, source, target: host.do(_script("rename_durably"), source, target),
    files.replace_durably: lambda host, source, target: host.do(_script("replace_durably"), source, target),
    files.link_durably: lambda host, source, target: host.do('ln -P -- "$1" "$2" && sync "${2%/*}"', source, target),
    files.keep_aside: lambda host, path, run: host.do(_script("keep_original"), path, run),
    files.put_back: lambda host, path, run: host.do(_script("restore_original"), path, run),
    files.remove_made: lambda host, path: host.do(_script("remove_created"), path, seconds=600),
    files.remove_if_empty: lambda host, directory: host.do('rmdir -- "$1" 2>/dev/null; exit 0', directory),
    cleanup.remove_run: _remove_run,
    member_files.move: _move,
    member_files.copy: _copy,
    member_files.difference: _difference,
    member_files.put_in: _put_in,
    member_files.sizes_of: _list_sizes,
    member_files.part_from_others: _break_hard_links,
    member_files.locked: lambda host, paths: host.do(_script("find_immutable"), *paths),
    member_files.trial: lambda host, directory, aside_dir, size: host.do(
        _script("probe_set_aside"), directory, aside_dir, size, seconds=600
    ).strip(),
    mounts.own_tree_like: lambda host, path, reference: host.do(_script("copy_ownership"), path, reference),
    mounts.sync_tree: lambda host, path: host.do('exec sync -f -- "$1"', path, seconds=600),
    files.sha256_of: lambda host, path: host.do('sha256sum -- "$1" | cut -d" " -f1', path, seconds=1800).strip(),
    files.size_of: lambda host, path: int(host.do(_script("read_size"), path)),
    files.size_if_there: _size_if_there,
    files.finish_part: lambda host, part, target, sha256, known_sha256="": (
        host.do(_script("finish_transfer"), part, target, sha256, seconds=1800).strip() == "yes"
    ),
    files.free_bytes: lambda host, path: int(host.do(_script("measure_free_space"), path)),
    files.may_write: lambda host, directory, user: host.do(_script("check_writable"), directory, user).strip() == "yes",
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
"""The shell implementation of each host function. It takes a :class:`Shell`, followed by the function's own arguments."""
