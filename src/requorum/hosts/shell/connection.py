"""Run host functions with a POSIX shell and coreutils on a host that has no usable Python.

:data:`SHELL_FALLBACKS` maps each supported function to its shell implementation. A function decorated with
``@composite`` runs on this machine, and the ``@primitive`` functions that it calls run on the host. Any other function
raises an error. The fallbacks that parse etcd's files are in :mod:`requorum.survey.member.shell_fallback`.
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

from requorum.base.errors import RequorumError
from requorum.base.shell import shell_scripts
from requorum.etcd import datadir
from requorum.hosts import timeouts
from requorum.hosts.credentials import Credentials
from requorum.hosts.rpc import codec, validation
from requorum.hosts.rpc.client import ConnectionLost
from requorum.hosts.shell.root_shells import RootShells, ScriptTimedOut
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
    ownership,
    processes,
)
from requorum.hosts.system.commands import Completed
from requorum.hosts.system.flock import LockHolder
from requorum.hosts.system.processes import Holder

P = ParamSpec("P")
T = TypeVar("T")

MISSING, EXISTS, DENIED = 44, 45, 49
"""The exit statuses with which a script reports ENOENT, EEXIST and EACCES."""
_ERRNO_BY_STATUS = {MISSING: errno.ENOENT, EXISTS: errno.EEXIST, DENIED: errno.EACCES}


def session_tag(connection: str, locked_paths: Collection[str] = ()) -> str:
    """Return a tag that identifies a connection and its locks: the connection id, a colon, and a digest of each path.

    A host without Python has no agent to hold file locks. Instead, a connection puts this tag in the environment of its
    processes, where other connections can find it through /proc.
    """
    return f"{connection}:{','.join(_digests(locked_paths))}"


def _digests(paths: Collection[str]) -> list[str]:
    return sorted(hashlib.sha256(os.fsencode(path)).hexdigest()[:16] for path in paths)


class Shell:
    """A thread-safe connection to a host without Python.

    - ``shells``: a pool of persistent shells that run the scripts. Without a pool, each script gets its own ssh
      session.
    - ``timed_out``: whether a script timed out and may still be running. If so, wait for it before starting other work.
    """

    local = False
    has_python = False
    python_rejection = ""
    credentials: Credentials | None = None

    def __init__(self, name: str, opener: Opener, shells: RootShells | None = None) -> None:
        self.name = name
        self._opener = opener
        self._shells = shells
        self.timed_out = False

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
        with timeouts.forward_to(self):
            return function(*args, **kwargs)

    def sh(self, script: str, *args: object, data: bytes = b"", seconds: float = 120.0) -> tuple[int, bytes, str]:
        """Run a script, and return its exit status, its output and the end of its standard error."""
        texts = [os.fspath(word) if isinstance(word, Path) else str(word) for word in args]
        try:
            return (self._shells.run if self._shells else self._run_once)(script, texts, data, seconds)
        except ScriptTimedOut:
            self.timed_out = True
            raise
        except codec.ProtocolError as err:
            raise RequorumError(f"{self.name}: {err}") from err

    def _run_once(self, script: str, args: Sequence[str], data: bytes, seconds: float) -> tuple[int, bytes, str]:
        session = self._opener(script, args)
        timer = client.kill_after(session, seconds)
        try:
            with contextlib.suppress(OSError):
                session.stdin.write(data)
                session.stdin.close()
            stdout = validation.read_all(session.stdout)
            status = session.end(5)
        except codec.ProtocolError:
            session.process.kill()
            session.end()
            raise
        finally:
            timer.cancel()
        if status in (255, -signal.SIGKILL):
            kind = ConnectionLost if status == 255 else ScriptTimedOut
            raise kind(f"{self.name}: the connection dropped: {session.stderr_tail()[-200:]}", hosts=(self.name,))
        return status, stdout, session.stderr_tail()

    def check_output(self, script: str, *args: object, data: bytes = b"", seconds: float = 120.0) -> str:
        """Run a script and return its output. Raises OSError with the script's error message if it fails."""
        status, stdout, err = self.sh(script, *args, data=data, seconds=seconds)
        if status:
            number = _ERRNO_BY_STATUS.get(status, errno.EIO)
            text = (
                os.strerror(number)
                if status in _ERRNO_BY_STATUS
                else err.splitlines()[-1]
                if err
                else f"status {status}"
            )
            raise OSError(number, text, str(args[0]) if args else None)
        return stdout.decode(errors="replace")

    def hold(self, path: str) -> None:
        """Do nothing, because the ssh connection that owns this shell handles locking."""

    def wait_for_others(self, tag: str, notify: Callable[[str], object] = str, paths: Collection[str] = ()) -> None:
        """Wait until no other connection has locked any of ``paths``. ``tag`` is this connection's :func:`session_tag`.

        Processes started by requorum 0.2.0 do not record which paths they lock, so they are assumed to lock every path.
        """
        flock.wait(self.name, lambda: self._find_lock_holder(tag, paths), notify)

    def keep_tag_visible(self, pid: int) -> None:
        """Hold this connection's locks until ``pid`` exits.

        Other connections detect locks by reading process environments, so this starts an idle process whose environment
        contains the :func:`session_tag`.
        """
        self.check_output(
            'sh -c "$1" requorum-hold "$2" </dev/null >/dev/null 2>&1 &', _script("keep_tag_visible"), pid
        )

    def _find_lock_holder(self, tag: str, paths: Collection[str]) -> LockHolder | None:
        """Wait briefly for other connections to unlock ``paths``. Return a process that still holds a lock, or None."""
        output = self.check_output(
            _script("find_lock_holder"), tag.partition(":")[0], int(flock.TRY_SECONDS), " ".join(_digests(paths))
        ).strip()
        if not output:
            return None
        pid, seconds, command = f"{output} ".split(" ", 2)  # an exiting process has no command line
        return LockHolder(pid=int(pid), command=command.strip(), seconds=float(seconds))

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


def _find_executable(host: Shell, name: str, directories: Sequence[Any]) -> Path | None:
    path = host.check_output(_script("find_executable"), name, *directories).strip()
    return Path(path) if path else None


def _read_file(host: Shell, path: Path) -> bytes:
    data = _read_head(host, path, files.MAX_READ_BYTES + 1)
    if len(data) > files.MAX_READ_BYTES:
        raise OSError(errno.EFBIG, os.strerror(errno.EFBIG), str(path))
    return data


def _read_head(host: Shell, path: Path, size: int) -> bytes:
    return _read_bytes(host, _script("read_head"), path, size)


def _read_bytes(host: Shell, script: str, path: Path, *numbers: int) -> bytes:
    status, stdout, err = host.sh(script, path, *numbers)
    if status:
        number = _ERRNO_BY_STATUS.get(status, errno.EINVAL)
        raise OSError(
            number, os.strerror(number) if status in _ERRNO_BY_STATUS else err or "not a regular file", str(path)
        )
    return stdout


def _list_dir(host: Shell, path: Path) -> list[str]:
    return host.check_output('[ -d "$1" ] || exit 0; ls -A1 -- "$1"', path).splitlines()


def _find_unresolvable(host: Shell, names: Sequence[str]) -> tuple[str, ...]:
    unresolvable = host.check_output(_script("find_unresolvable"), int(net.RESOLVE_SECONDS), *names).split()
    return tuple(name for name in names if name in unresolvable)


def _find_local_names(host: Shell, names: Sequence[str]) -> tuple[str, ...]:
    addresses = host.check_output(_script("find_local_names"), int(net.RESOLVE_SECONDS), *names).split()
    return tuple(name for name in names if name in addresses)


def _append(host: Shell, path: Path, raw: bytes) -> bool:
    return host.check_output(_script("append_durably"), path, data=raw).strip() == "yes"


def _reserve(host: Shell, path: Path, size: int) -> None:
    status, stdout, err = host.sh(_script("reserve"), path, size)
    if status and b"not supported" not in stdout:
        number = errno.ENOSPC if b"No space" in stdout else errno.EIO
        raise OSError(number, err or commands.last_line(stdout.decode(errors="replace")), str(path))


def _find_holders(host: Shell, directories: list[Path]) -> tuple[Holder, ...]:
    lines = [line.partition(" ") for line in host.check_output(_script("find_holders"), *directories).splitlines()]
    return tuple(Holder(pid=int(pid), command=command.strip(), locks=False, ports=()) for pid, _, command in lines)


def _list_threads(host: Shell, pid: int) -> tuple[processes.Thread, ...]:
    rows = [line.split() for line in host.check_output(_script("list_threads"), pid).splitlines()]
    return tuple(
        processes.Thread(pid=pid, id=int(number), state=state, waits=int(waits)) for number, state, waits in rows
    )


def _list_processes(host: Shell) -> tuple[processes.Command, ...]:
    lines = [
        line.split(" ", 2) for line in host.check_output(_script("list_processes")).split("\n") if line[:1].isdigit()
    ]
    return tuple(
        processes.Command(
            pid=int(pid), words=tuple(args.replace("\x1e", "\n").rstrip("\x1f").split("\x1f")), on_host=on_host == "1"
        )
        for pid, on_host, args in lines
    )


def _remove_run(host: Shell, directory: Path, data_dir: Path, wal_dir: Path) -> tuple[str, ...]:
    names = (" ".join(cleanup.TREES), datadir.OWN_FILES, datadir.OWN_DIRECTORIES, datadir.WAL_PATTERN)
    return tuple(
        sorted(host.check_output(_script("remove_run"), directory, data_dir, wal_dir, *names, seconds=600).splitlines())
    )


def _name_regex(wal: bool, others: bool = False) -> str:
    """Return a regular expression for the names that :func:`member_files.list_names` selects."""
    return "[^/]*" if others else datadir.WAL_PATTERN if wal else datadir.SNAP_PATTERN


def _list_sizes(host: Shell, directory: Path, *, wal: bool) -> tuple[str, ...]:
    return tuple(host.check_output(_script("list_sizes"), directory, _name_regex(wal)).splitlines())


def _break_hard_links(host: Shell, directory: Path, work: Path, *, wal: bool) -> int:
    return int(host.check_output(_script("break_hard_links"), directory, work, _name_regex(wal), seconds=3600))


def _move(host: Shell, source: Path, target: Path, work: Path, *, wal: bool, others: bool = False) -> int:
    return int(host.check_output(_script("move"), source, target, work, _name_regex(wal, others), seconds=600))


def _copy(host: Shell, source: Path, target: Path, work: Path, *, wal: bool) -> int:
    return int(host.check_output(_script("copy"), source, target, work, _name_regex(wal), seconds=3600))


def _find_difference(host: Shell, source: Path, copied: Path, *, wal: bool) -> str:
    return host.check_output(_script("find_difference"), source, copied, _name_regex(wal), seconds=3600).strip()


def _install_tree(host: Shell, tree: Path, directory: Path, displaced: Path | None = None) -> None:
    host.check_output(_script("install_tree"), tree, directory, displaced or "", seconds=600)


def _read_size_or_zero(host: Shell, path: Path) -> int:
    return int(host.check_output('[ -f "$1" ] && stat -c %s -- "$1" || echo 0', path))


def _locate_config(host: Shell, path: Path) -> Path:
    output = host.check_output(_script("locate_config"), path)
    return Path(output.strip()) if output.strip() else path


def _probe_port(host: Shell, url: str, seconds: float = net.RESPONSE_SECONDS) -> bool:
    parts = urlsplit(url)
    status, _, _ = host.sh(_script("probe_port"), parts.hostname or "localhost", parts.port or 2379, seconds)
    return status == 0


def _probe_reaction(host: Shell, url: str, seconds: float) -> bool | None:
    parts = urlsplit(url)
    _, output, _ = host.sh(_script("probe_reaction"), parts.hostname or "localhost", parts.port or 2379, seconds)
    return b"reacted" in output if b"connected" in output else None


def _diagnose_apiserver(host: Shell, url: str, identities: Sequence[Sequence[str]] = ()) -> str:
    """Ask with curl. Without curl, check only that the port is open."""
    argv = ["curl", "-qgksS", "--noproxy", "*", "-w", r"\n%{http_code}", url]
    for options in ([], *(["--cert", cert, "--key", key] for cert, key in identities)):
        try:
            text, _, status = _run(host, [*argv, *options], seconds=net.READYZ_SECONDS).out.rpartition("\n")
        except commands.NotFound:
            return "" if _probe_port(host, url) else "nothing is listening"
        except commands.ProgramError as err:
            if options and not isinstance(err, commands.TimedOut):
                continue  # the certificate is unusable
            return str(err)
        if status not in ("401", "403"):
            return net.describe_readyz(int(status) if status.isdecimal() else 0, text)
    return ""


def _read_owner(host: Shell, path: Path) -> ownership.Owner:
    output = host.check_output("exec stat -L -c '%u:%g:%a:%U:%G' -- \"$1\"", path)
    uid, gid, mode, user, group = output.strip().replace("UNKNOWN", "").split(":", 4)
    return ownership.Owner(user=user, uid=int(uid), group=group, gid=int(gid), mode=int(mode, 8))


def _raise_no_http(url: str) -> NoReturn:
    raise net.probe_error(url, "the host has no Python")


SHELL_FALLBACKS: dict[Callable[..., Any], Callable[..., Any]] = {
    commands.run: _run,
    commands.find_executable: _find_executable,
    net.read_clock: lambda host: float(host.check_output("date +%s.%N")),
    net.fetch_metrics: lambda host, url, ca, cert, key: _raise_no_http(f"{url}/metrics"),
    net.probe_health: lambda host, url, ca, cert, key: _raise_no_http(f"{url}/health"),
    net.diagnose_apiserver: _diagnose_apiserver,
    net.probe_port: _probe_port,
    net.probe_reaction: _probe_reaction,
    net.find_unresolvable: _find_unresolvable,
    net.find_local_names: _find_local_names,
    files.read_file: _read_file,
    files.read_head: _read_head,
    files.read_range: lambda host, path, offset, size: _read_bytes(host, _script("read_range"), path, size, offset),
    files.read_tail: lambda host, path, size: files.trim_to_line_start(
        host.check_output('tail -c "$2" -- "$1"', path, size + 1).encode(), size
    ),
    files.check_exists: lambda host, path: (
        host.check_output('if [ -e "$1" ] || [ -L "$1" ]; then echo yes; fi', path) != ""
    ),
    files.list_dir: _list_dir,
    files.locate_config: _locate_config,
    files.make_dir: lambda host, path, mode=0o700: host.check_output(_script("make_dir"), path, f"{mode:o}"),
    files.write_durably: lambda host, path, data, mode=0o600: host.check_output(
        _script("write_durably"), path, f"{mode:o}", data=data
    ),
    files.copy_head: lambda host, source, target, size: host.check_output(
        _script("copy_head"), source, target, size, seconds=3600
    ),
    files.write_at: lambda host, path, offset, data: host.check_output(_script("write_at"), path, offset, data=data),
    files.extend: lambda host, path, size: host.check_output(_script("extend"), path, size),
    files.write_with_metadata: lambda host, path, data, reference: host.check_output(
        _script("write_with_metadata"), path, reference, data=data
    ),
    files.create_exclusively: lambda host, path, data: (
        host.check_output(_script("create_exclusively"), path, data=data).strip() == "yes"
    ),
    files.rename_durably: lambda host, source, target: host.check_output(_script("rename_durably"), source, target),
    files.replace_durably: lambda host, source, target: host.check_output(_script("replace_durably"), source, target),
    files.link_durably: lambda host, source, target: host.check_output(
        'ln -P -- "$1" "$2" && sync "${2%/*}"', source, target
    ),
    files.keep_original: lambda host, path, run: host.check_output(_script("keep_original"), path, run),
    files.restore_original: lambda host, path, run: host.check_output(_script("restore_original"), path, run),
    files.remove_created: lambda host, path: host.check_output(_script("remove_created"), path, seconds=600),
    files.remove_if_empty: lambda host, directory: host.check_output('rmdir -- "$1" 2>/dev/null; exit 0', directory),
    cleanup.remove_run: _remove_run,
    member_files.move: _move,
    member_files.copy: _copy,
    member_files.find_difference: _find_difference,
    member_files.install_tree: _install_tree,
    member_files.list_sizes: _list_sizes,
    member_files.break_hard_links: _break_hard_links,
    member_files.find_immutable: lambda host, paths: host.check_output(_script("find_immutable"), *paths),
    member_files.probe_set_aside: lambda host, directory, aside_dir, size: host.check_output(
        _script("probe_set_aside"), directory, aside_dir, size, seconds=600
    ).strip(),
    mounts.copy_ownership: lambda host, path, reference: host.check_output(_script("copy_ownership"), path, reference),
    ownership.find_denied: lambda host, data_dir, _wal_dir, user, **_: (
        []
        if not host.call(files.check_exists, data_dir) or host.call(files.check_writable, data_dir, user)
        else [str(data_dir)]
    ),
    ownership.read_owner: _read_owner,
    ownership.set_owner: lambda host, path, owner: host.check_output(
        _script("set_owner"), path, owner.user, owner.uid, owner.group, owner.gid, f"{owner.mode:o}"
    ),
    files.resolve: lambda host, path: Path(host.check_output('exec readlink -m -- "$1"', path).rstrip("\n")),
    ownership.give_to_user: lambda host, *args: host.check_output(_script("give_to_user"), *args),
    mounts.sync_tree: lambda host, path: host.check_output('exec sync -f -- "$1"', path, seconds=600),
    files.compute_sha256: lambda host, path: host.check_output(
        'sha256sum -- "$1" | cut -d" " -f1', path, seconds=1800
    ).strip(),
    files.read_size: lambda host, path: int(host.check_output(_script("read_size"), path)),
    files.read_size_or_zero: _read_size_or_zero,
    files.finish_transfer: lambda host, part, target, sha256, known_sha256="": (
        host.check_output(_script("finish_transfer"), part, target, sha256, seconds=1800).strip() == "yes"
    ),
    files.measure_free_space: lambda host, path: int(host.check_output(_script("measure_free_space"), path)),
    files.check_writable: lambda host, directory, user: (
        host.check_output(_script("check_writable"), directory, user).strip() == "yes"
    ),
    append_only.append_durably: _append,
    append_only.append_if_dir_exists: _append,
    append_only.reserve: _reserve,
    files.make_executable: lambda host, path: host.check_output('exec chmod 700 -- "$1"', path),
    processes.find_holders: _find_holders,
    processes.list_threads: _list_threads,
    processes.list_processes: _list_processes,
    processes.find_listening_etcds: lambda host, port: (),
    cri.is_socket_closed: lambda host, socket: host.check_output('[ -S "$1" ] || echo no', socket) != "",
    processes.send_signal: lambda host, pid, number: host.check_output(
        'kill -"$2" "$1" 2>/dev/null; exit 0', pid, int(number)
    ),
}
"""The shell implementation of each host function. It takes a :class:`Shell`, followed by the function's own arguments."""
