"""Inspect, fence, start and stop systemd units.

A fence is a drop-in file that contains ``ConditionPathExists=!`` followed by its own path. The unit cannot start while
the file exists, even after a reboot. Masking is not an alternative: if the unit file is in /etc/systemd/system,
``mask`` fails and ``mask --runtime`` has no effect (observed with systemd 252).

A unit that several clusters share, such as kubelet, gets one drop-in for each run that needs it stopped. The unit can
start again once all these drop-ins are removed.

``daemon-reload`` is slow because it rereads every unit. To avoid repeated reloads, :func:`prepare` configures a
member's unit to look for the fence file and a temporary environment file at every start. :func:`clear_overrides` and
:func:`reload_if_stale` clean up once the cluster is running again.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.base.shell.shellwords import quote
from requorum.hosts.system import commands, files
from requorum.hosts.timeouts import composite, repeatable, time_limit

FENCE = "90-requorum-fence.conf"
_FENCE_PREFIX = "90-requorum-fence"
SETTINGS = "80-requorum.conf"
"""The drop-in in which earlier releases overrode settings."""
PREPARED = "95-requorum-prepared.conf"
NO_JOURNAL = "cannot read the unit's systemd journal"
MARK = "# fenced by requorum run "
BEFORE = "# before: "
STOP_SECONDS = 120.0
_SECRET = re.compile(r"PASS|SECRET|CREDENTIAL|DISCOVERY_TOKEN")
_USED = re.compile(r"\$\{?([A-Za-z_][A-Za-z0-9_]*)")
_ESCAPE = re.compile(r'\\([\\"$`abfnrtv]|[0-7]{3})')
_CONTROLS = dict(zip("abfnrtv", "\a\b\f\n\r\t\v"))
_PROPERTIES = (
    "Id,LoadState,ActiveState,SubState,UnitFileState,FragmentPath,DropInPaths,ExecStart,Environment,EnvironmentFiles,"
    "User,MainPID,ConditionResult,Result,WorkingDirectory,RootDirectory,RootImage,UnsetEnvironment,PassEnvironment,"
    "InvocationID,ExecStartEx,NRestarts,ExecMainCode,ExecMainStatus,ExecMainStartTimestamp,ExecMainExitTimestamp,"
    "ExecMainStartTimestampMonotonic,ActiveEnterTimestampMonotonic,MemoryMax,MemoryLimit,TimeoutStartUSec"
)
_EXIT_CODES = {"1": "exited", "2": "killed", "3": "dumped"}
"""The values of ExecMainCode, which are those of ``si_code`` in waitid(2)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Unit:
    """A unit as reported by ``systemctl show``, together with its fences.

    - ``argv``: the command line, split at spaces. This is approximate, because systemd prints it without quotes.
    - ``environment``: the variables that configure etcd or appear in the command line. Secrets and all other variables
      never leave the host.
    - ``fences``: the runs that have fenced the unit.
    - ``before``: the unit's active and enabled states before it was fenced.
    - ``optional``: the ``env_files`` that are allowed to be missing.
    - ``program``: the path of the executable.
    - ``root``: the directory or image that the unit uses as ``/``.
    - ``invocation``: the id of the unit's most recent start.
    - ``expands``: whether systemd expands variables in the command line.
    - ``restarts``: the automatic restarts since the last manual start.
    - ``started``, ``exited``: when the last main process started and exited, as systemd prints it in UTC.
    - ``exit_code``: ``exited``, ``killed``, ``dumped`` or empty. ``exit_status`` is the status or the signal.
    - ``was_ready``: whether the last main process completed its start.
    - ``memory_limit``: the value of ``memory_setting`` in bytes, or 0.
    """

    name: str
    load: str
    active: str
    sub: str
    enabled: str
    fragment: str
    argv: tuple[str, ...]
    environment: tuple[tuple[str, str], ...]
    env_files: tuple[str, ...]
    user: str
    main_pid: int
    condition: bool
    result: str
    drop_ins: tuple[str, ...]
    fences: tuple[str, ...]
    before: str
    optional: tuple[str, ...] = ()
    program: str = ""
    working_dir: str = ""
    root: str = ""
    unset: tuple[str, ...] = ()
    passed: tuple[str, ...] = ()
    invocation: str = ""
    expands: bool = True
    restarts: int = 0
    started: str = ""
    exited: str = ""
    exit_code: str = ""
    exit_status: int = 0
    was_ready: bool = False
    memory_limit: int = 0
    memory_setting: str = ""
    start_timeout: str = ""

    @property
    def fenced_by(self) -> str:
        """The ID of a run that has fenced the unit, or an empty string if the unit is not fenced."""
        return self.fences[0] if self.fences else ""

    @property
    def installed(self) -> bool:
        """Whether the unit is installed."""
        return self.load == "loaded"

    @property
    def wanted(self) -> bool:
        """Whether the unit is running or enabled. For a fenced unit, the state before fencing is used."""
        states = self.before or f"{self.active} {self.enabled}"
        return bool({"active", "activating", "reloading", "enabled", "enabled-runtime"} & set(states.split()))


def drop_in_dir(unit: str) -> Path:
    """Return the directory of a unit's persistent drop-ins."""
    return Path("/etc/systemd/system") / f"{unit}.d"


def fence_dirs(unit: str) -> tuple[Path, Path]:
    """Return the usual directory for a unit's fences, and the alternative. systemd reads both, also after a reboot.

    Readers must look in both, because a file system can become read-only after a fence was written.
    """
    return drop_in_dir(unit), Path("/etc/systemd/system.control") / f"{unit}.d"


@composite
def choose_fence_dir(unit: str) -> Path:
    """Return the directory for a new fence. On NixOS, the usual one is part of a read-only store."""
    usual, alternative = fence_dirs(unit)
    script = 'if [ ! -w "$1" ] && [ -w "${1%/*}" ]; then echo read-only; fi'
    read_only = commands.run(["sh", "-c", script, "sh", str(usual.parent)], seconds=30.0, tied=False).out
    return alternative if read_only else usual


def _systemctl(*words: str, seconds: float = 30.0) -> str:
    """Run systemctl and return its output."""
    # Let systemctl outlive this process, because killing it would not cancel systemd's job anyway.
    return commands.run(["systemctl", *words], seconds=seconds, env={"LC_ALL": "C", "TZ": "UTC"}, tied=False).out


@repeatable
@composite
def show_units(names: Sequence[str]) -> tuple[Unit, ...]:
    """Return the state of each named unit, whether or not it is installed. Raises RequorumError if systemd does not
    respond.
    """
    if not names:
        return ()
    try:
        output = _systemctl("show", f"--property={_PROPERTIES}", "--", *names)
    except commands.ProgramError as err:
        raise RequorumError(f"cannot query systemd: {err}", hint="check that the host runs systemd") from err
    blocks = output.strip("\n").split("\n\n")
    if len(blocks) != len(names):
        raise RequorumError(
            f"cannot query systemd: asked about {len(names)} units, `systemctl show` reported {len(blocks)}"
        )
    return tuple(_parse_unit(name, block) for name, block in zip(names, blocks))


def _parse_unit(name: str, block: str) -> Unit:
    lists: dict[str, list[str]] = {}
    for line in block.split("\n"):
        key, _, value = line.partition("=")
        lists.setdefault(key, []).append(value)
    properties = {key: values[-1] for key, values in lists.items()}
    pairs = [word.partition("=") for value in lists.get("Environment", []) for word in _split(value)]
    env_files = [_parse_env_file(value) for value in lists.get("EnvironmentFiles", []) if value.strip()]
    env_files = [
        (path, optional)
        for path, optional in env_files
        if not is_temporary_env_file(Path(path)) or files.check_exists(Path(path))
    ]
    fences = _read_fences(name)
    # systemd prints "no limit" as "infinity" or, before version 231, as a number of 20 digits.
    numbers = {key: int(value) for key, value in properties.items() if value.isdecimal() and len(value) < 20}
    memory_setting = "MemoryLimit" if "MemoryLimit" in numbers and "MemoryMax" not in numbers else "MemoryMax"
    return Unit(
        name=name,
        load=properties.get("LoadState", ""),
        active=properties.get("ActiveState", ""),
        sub=properties.get("SubState", ""),
        enabled=properties.get("UnitFileState", ""),
        fragment=properties.get("FragmentPath", ""),
        argv=_parse_argv(properties.get("ExecStart", "")),
        environment=tuple(
            (key, value) for key, _, value in pairs if _is_exportable(key, properties.get("ExecStart", ""))
        ),
        env_files=tuple(path for path, _ in env_files),
        optional=tuple(path for path, may_be_missing in env_files if may_be_missing),
        user=properties.get("User", "") or "root",
        main_pid=int(properties.get("MainPID", "0") or 0),
        condition=properties.get("ConditionResult", "") == "yes",
        result=properties.get("Result", ""),
        drop_ins=tuple(_split(properties.get("DropInPaths", ""))),
        fences=tuple(dict.fromkeys(fence.run for fence in fences)),
        before=next((fence.before for fence in fences if fence.before), ""),
        program=_parse_program(properties.get("ExecStart", "")),
        working_dir=properties.get("WorkingDirectory", ""),
        root=properties.get("RootDirectory", "") or properties.get("RootImage", ""),
        unset=tuple(_split(properties.get("UnsetEnvironment", ""))),
        passed=tuple(_split(properties.get("PassEnvironment", ""))),
        invocation=properties.get("InvocationID", ""),
        expands="no-env-expand" not in properties.get("ExecStartEx", "").partition(" ; flags=")[2].partition(" ; ")[0],
        restarts=numbers.get("NRestarts", 0),
        started=properties.get("ExecMainStartTimestamp", "").partition(" ")[2],
        exited=properties.get("ExecMainExitTimestamp", "").partition(" ")[2],
        exit_code=_EXIT_CODES.get(properties.get("ExecMainCode", ""), ""),
        exit_status=numbers.get("ExecMainStatus", 0),
        was_ready=numbers.get("ActiveEnterTimestampMonotonic", 0)
        >= numbers.get("ExecMainStartTimestampMonotonic", 0)
        > 0,
        memory_limit=numbers.get(memory_setting, 0),
        memory_setting=memory_setting,
        start_timeout=properties.get("TimeoutStartUSec", ""),
    )


def _is_exportable(name: str, command: str) -> bool:
    """Return whether a unit's environment variable may be sent to the operator's machine.

    The variable must not be a secret, and must either configure etcd or appear in ``command``.
    """
    return (name.startswith("ETCD_") or name in _USED.findall(command)) and not _SECRET.search(name)


def _parse_env_file(value: str) -> tuple[str, bool]:
    path, _, ignore = value.rpartition(" (ignore_errors=")
    return path or value, ignore.startswith("yes")


def _parse_program(value: str) -> str:
    path = value.partition("path=")[2].partition(" ; ")[0].strip()
    return path if path.startswith("/") else ""


def _split(value: str) -> list[str]:
    """Split a list printed by systemctl into unquoted words.

    systemctl double-quotes words if necessary, escapes shell metacharacters with a backslash, and uses C escapes for
    control characters (shell_maybe_quote in escape.c).
    """
    words: list[str] = []
    word, in_word, quote, position = "", False, "", 0
    while position < len(value):
        char = value[position]
        escape = _ESCAPE.match(value, position) if quote != "'" else None
        if escape:
            code = escape[1]
            word += chr(int(code, 8)) if code.isdigit() else _CONTROLS.get(code, code)
            in_word, position = True, escape.end() - 1
        elif quote and char == quote:
            quote = ""
        elif not quote and char in "\"'":
            quote, in_word = char, True
        elif not quote and char == " ":
            if in_word:
                words.append(word)
            word, in_word = "", False
        else:
            word, in_word = word + char, True
        position += 1
    return [*words, word] if in_word else words


def _parse_argv(value: str) -> tuple[str, ...]:
    _, _, rest = value.partition("argv[]=")
    return tuple(rest.partition(" ; ignore_errors=")[0].split())


@dataclass(frozen=True)
class _Fence:
    """A drop-in that prevents a unit from starting.

    - ``run``: the ID of the run that wrote the drop-in.
    - ``before``: the unit's active and enabled states before it was fenced.
    """

    path: Path
    run: str
    before: str


def _read_fences(unit: str) -> list[_Fence]:
    fences = []
    for path in (directory / name for directory in fence_dirs(unit) for name in files.list_dir(directory)):
        if not path.name.startswith(_FENCE_PREFIX) or path.suffix != ".conf":
            continue
        try:
            lines = files.read_file(path).decode(errors="replace").splitlines()
        except FileNotFoundError:
            continue
        run = next((line[len(MARK) :].split(":")[0].strip() for line in lines if line.startswith(MARK)), "")
        before = next((line[len(BEFORE) :].strip() for line in lines if line.startswith(BEFORE)), "")
        fences.append(_Fence(path, run, before))
    return fences


@repeatable
@composite
def find_fencing_run(name: str) -> str:
    """Return the run that has fenced a unit, or an empty string. This reads the drop-in files without querying systemd."""
    return next((fence.run for fence in _read_fences(name)), "")


def _reload() -> None:
    try:
        _systemctl("daemon-reload", seconds=60.0)
    except commands.ProgramError as err:
        raise RequorumError(f"cannot reload the systemd units: {err}") from err


@composite
@time_limit(STOP_SECONDS * 6)
def fence(names: Sequence[str], run: str, *, shared: bool = False) -> tuple[Unit, ...]:
    """Fence the units, stop them in order, and return their previous states.

    The function is idempotent, and skips units that are not installed.

    By default, each unit is treated as an etcd member: any existing fence is replaced, and :func:`prepare` is called.
    With ``shared=True``, the fences of other runs are kept. Use that for units that several clusters share, such as
    kubelet.
    """
    units = [unit for unit in show_units(names) if unit.installed]
    needs_reload = False
    for unit in units:
        if run not in unit.fences:
            _write_fence(unit, run, f"{_FENCE_PREFIX}-{run}.conf" if shared else FENCE)
        needed = {str(fence.path) for fence in _read_fences(unit.name) if fence.run == run}
        if not shared:  # the prepared drop-in has the same condition as the fence
            needed = {path for path in needed if Path(path).name != FENCE} | {prepare(unit.name)}
        needs_reload = needs_reload or not needed <= set(unit.drop_ins)
    if needs_reload:  # also true if an earlier attempt crashed between writing a fence and reloading
        _reload()
    for unit in units:
        try:
            _systemctl("stop", unit.name, seconds=STOP_SECONDS)
        except commands.ProgramError as err:
            raise RequorumError(f"cannot stop {unit.name}: {err}") from err
    return tuple(units)


def _write_fence(unit: Unit, run: str, name: str) -> None:
    path = choose_fence_dir(unit.name) / name
    files.make_dir(path.parent, 0o755)
    text = (
        f"{MARK}{run}: this unit must not start\n"
        f"{BEFORE}{unit.before or f'{unit.active} {unit.enabled}'}\n"
        f"# Run `requorum resume {run}` to continue, or `requorum rollback {run}` to undo.\n"
        f"[Unit]\nConditionPathExists=!{path}\n"
    )
    files.write_durably(path, text.encode(), 0o644)


@composite
def verify_fence(name: str) -> str:
    """Try to start a fenced unit, and return a description of its state. Raises RequorumError if the unit starts."""
    with contextlib.suppress(commands.ProgramError):
        _systemctl("start", "--no-block", name)
        _systemctl("start", name, seconds=20.0)
    (unit,) = show_units([name])
    if unit.active in ("active", "activating", "reloading") or unit.main_pid:
        raise RequorumError(f"the fence did not keep the unit stopped: {name} is {unit.active} ({unit.sub})")
    return (
        f"{name} is {unit.active}; its start condition prevented it from starting"
        if not unit.condition
        else f"{name} is {unit.active}"
    )


@composite
def unfence(names: Sequence[str], runs: Sequence[str] = (), *, reload: bool = True) -> None:
    """Lift the fences of ``runs``, or all fences if ``runs`` is empty, without starting the units.

    With ``reload=False``, call :func:`reload_if_stale` later.
    """
    if _remove_fences(names, runs) and reload:
        _reload()


@composite
def reload_if_stale(names: Sequence[str]) -> None:
    """Reload systemd if a deleted fence drop-in is still loaded, to clear the "changed on disk" warning."""
    loaded = [Path(path) for unit in show_units(names) for path in unit.drop_ins]
    if any(path.name.startswith(_FENCE_PREFIX) and not files.check_exists(path) for path in loaded):
        _reload()


def _remove_fences(names: Sequence[str], runs: Sequence[str] = ()) -> bool:
    """Remove the fence files of ``runs``, or all fence files if no runs are given. Return whether any were removed."""
    changed = False
    for name in names:
        for fence in _read_fences(name):
            if not runs or fence.run in runs:
                files.remove_created(fence.path)
                changed = True
        for directory in fence_dirs(name):
            files.remove_if_empty(directory)
    return changed


def _runtime_paths(name: str) -> tuple[Path, Path]:
    return Path("/run/systemd/system") / f"{name}.d" / PREPARED, Path("/run") / f"requorum-{name}.env"


@composite
def prepare(name: str) -> str:
    """Write a runtime drop-in that lets a unit be fenced without further reloads, and return the drop-in's path.

    The drop-in blocks the unit from starting while the fence file exists. It also loads an optional temporary
    environment file. Calling :func:`clear_overrides` or rebooting removes the drop-in.
    """
    drop_in, env = _runtime_paths(name)
    if not files.check_exists(drop_in):
        files.make_dir(drop_in.parent, 0o755)
        conditions = "".join(f"ConditionPathExists=!{directory / FENCE}\n" for directory in fence_dirs(name))
        text = f"[Unit]\n{conditions}[Service]\nEnvironmentFile=-{env}\n"
        files.write_durably(drop_in, text.encode(), 0o644)
    return str(drop_in)


def is_temporary_env_file(path: Path) -> bool:
    """Return whether ``path`` is a temporary environment file written by :func:`release`."""
    return path.parent == Path("/run") and path.name.startswith("requorum-")


@composite
def release(names: Sequence[str], temporary_env: str = "") -> None:
    """Lift all fences from the units without starting them.

    The variables in ``temporary_env`` override the units' environment files until :func:`clear_overrides` is called or
    the host reboots.
    """
    needs_reload = False
    for unit in show_units(names):
        _, env = _runtime_paths(unit.name)
        if temporary_env:
            files.write_durably(env, temporary_env.encode(), 0o644)
        else:
            files.remove_created(env)  # left by an abandoned run
        needs_reload |= prepare(unit.name) not in unit.drop_ins  # the host has rebooted since it was fenced
    _remove_fences(names)
    if needs_reload:
        _reload()


@composite
def clear_overrides(name: str) -> None:
    """Remove the drop-in written by :func:`prepare` and the variables set by :func:`release`.

    Any fence stays in effect.
    """
    drop_in, env = _runtime_paths(name)
    for path in (env, _invocation_path(name)):  # remove these first, or a later drop-in could reactivate stale settings
        if files.check_exists(path):
            files.remove_created(path)
    if files.check_exists(drop_in):
        files.remove_created(drop_in)
        files.remove_if_empty(drop_in.parent)
        _reload()


@composite
def reload_units() -> None:
    """Make systemd read the unit files again."""
    _reload()


@composite
@time_limit(STOP_SECONDS)
def start(names: Sequence[str], *, wait: bool) -> None:
    """Start units in order. Pass ``wait=False`` for a Type=notify etcd, which finishes starting only once it has
    quorum.
    """
    if names:
        with contextlib.suppress(commands.ProgramError):
            _systemctl("reset-failed", *names)
    for name in names:
        words = ["start", name] if wait else ["start", "--no-block", name]
        try:
            _systemctl(*words, seconds=STOP_SECONDS / 2)
        except commands.ProgramError as err:
            raise RequorumError(
                f"cannot start {name}: {err}", hint=f"run `journalctl -u {quote(name)}` on the host to see why"
            ) from err


@composite
@time_limit(STOP_SECONDS + 10)
def stop(name: str) -> None:
    """Stop one unit."""
    try:
        _systemctl("stop", name, seconds=STOP_SECONDS)
    except commands.ProgramError as err:
        raise RequorumError(f"cannot stop {name}: {err}") from err


@composite
@time_limit(STOP_SECONDS + 10)
def restart_unless_stopped(name: str) -> None:
    """Restart a unit that is running or has failed. One that was stopped on purpose stays stopped."""
    try:
        if _systemctl("show", "--property=ActiveState", name).strip() != "ActiveState=inactive":
            _systemctl("reset-failed", name)
            _systemctl("restart", name, seconds=STOP_SECONDS / 2)
    except commands.ProgramError as err:
        raise RequorumError(f"cannot restart {name}: {err}") from err


@composite
def read_log_or_error(name: str, lines: int, seconds: float = 0.0, invocation: str = "") -> str:
    """Return a unit's last journal lines, or an error message if the journal cannot be read."""
    try:
        return read_log(name, lines, seconds, invocation)
    except commands.ProgramError as err:
        return f"{NO_JOURNAL}: {err}"


def read_log(name: str, lines: int, seconds: float = 0.0, invocation: str = "") -> str:
    """Return a unit's last journal lines. Raises ProgramError if the journal cannot be read.

    ``seconds`` limits the age of the lines, and ``invocation`` limits them to one start of the unit.
    """
    since = [f"--since=-{seconds:.0f}s"] if seconds else []
    match = f"_SYSTEMD_INVOCATION_ID={invocation}" if invocation else f"_SYSTEMD_UNIT={name}"
    argv = ["journalctl", match, "-n", str(lines), "-o", "cat", "--no-pager", *since]
    return commands.run(argv, seconds=30.0).out


def _invocation_path(name: str) -> Path:
    return Path("/run") / f"requorum-{name}.before"


def read_recorded_invocation(name: str) -> str:
    """Return the id that :func:`record_invocation` saved, or an empty string."""
    try:
        return files.read_file(_invocation_path(name)).decode(errors="replace").strip()
    except OSError:
        return ""


@composite
def record_invocation(name: str) -> None:
    """Record a unit's current invocation id, so that old errors are not blamed on the unit's next start.

    The record does not survive a reboot.
    """
    (unit,) = show_units([name])
    files.write_durably(_invocation_path(name), f"{unit.invocation}\n".encode(), 0o644)
