"""systemd on a host: what its units are, the fence that keeps one from starting, starting and stopping.

The fence is a drop-in of its own with a condition that names the drop-in itself: while the file is there the unit does
not start, after a reboot neither. Masking is none: where the unit's own file lies in /etc/systemd/system, ``mask``
fails and ``mask --runtime`` has no effect (measured, systemd 252).

What several clusters of a host have in common, as kubelet, has a drop-in for each run that needs it stopped: it starts when the
last of them is gone.

``daemon-reload`` reads every unit again, so a run's fences share one (adr 34). It tells systemd where a member's fence and
first-start settings will lie (:func:`prepare`); from then on each is in force while its file is there. The reload that tidies up
comes when the cluster is back (:func:`forget`, :func:`tidy`).
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from requorum.errors import RequorumError
from requorum.hosts.system import commands, files
from requorum.hosts.timeouts import composite, time_limit
from requorum.shellwords import quote

FENCE = "90-requorum-fence.conf"
_FENCES = "90-requorum-fence"
SETTINGS = "80-requorum.conf"
PREPARED = "95-requorum-prepared.conf"
NO_JOURNAL = "its journal cannot be read"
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
    "InvocationID,ExecStartEx"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Unit:
    """A unit in systemd's own words. ``fences`` are the runs whose fences it has, ``before`` is what it was before those.

    ``environment`` are the variables that are etcd's settings or stand in its command line; what else Environment= holds, and
    every secret, stays on the host.

    ``argv`` are the words of its command line as far as they can be told apart by their spaces: systemd prints them without
    quotes. ``program`` is the file that it runs. Of ``env_files``, the ``optional`` ones may be missing.
    ``root`` is the folder or image that it takes for ``/``, ``invocation`` names its last start; ``expands``: variables are
    filled in.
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

    @property
    def fenced_by(self) -> str:
        """The run whose fence it has, the first of several; empty for none."""
        return self.fences[0] if self.fences else ""

    @property
    def there(self) -> bool:
        """Whether such a unit is installed."""
        return self.load == "loaded"

    @property
    def wanted(self) -> bool:
        """Whether it ran, or was to run at boot, before anybody fenced it."""
        was = self.before or f"{self.active} {self.enabled}"
        return bool({"active", "activating", "reloading", "enabled", "enabled-runtime"} & set(was.split()))


def folder_of(unit: str) -> Path:
    """Where a unit's persistent drop-ins lie."""
    return Path("/etc/systemd/system") / f"{unit}.d"


def _systemctl(*words: str, seconds: float = 30.0) -> str:
    """It need not die with this process: systemd does the work, and killing systemctl cancels none of it."""
    return commands.run(["systemctl", *words], seconds=seconds, env={"LC_ALL": "C"}, tied=False).out


@composite
def show(names: Sequence[str]) -> tuple[Unit, ...]:
    """Units by name, installed or not; raises RequorumError where there is no systemd that answers."""
    if not names:
        return ()
    try:
        output = _systemctl("show", f"--property={_PROPERTIES}", "--", *names)
    except commands.ProgramError as err:
        raise RequorumError(f"systemd does not answer: {err}", hint="is this a host with systemd?") from err
    blocks = output.strip("\n").split("\n\n")
    if len(blocks) != len(names):
        raise RequorumError(f"`systemctl show` returned {len(blocks)} units for {len(names)} names")
    return tuple(_unit(name, block) for name, block in zip(names, blocks))


def _unit(name: str, block: str) -> Unit:
    lists: dict[str, list[str]] = {}
    for line in block.split("\n"):
        key, _, value = line.partition("=")
        lists.setdefault(key, []).append(value)
    properties = {key: values[-1] for key, values in lists.items()}
    pairs = [word.partition("=") for value in lists.get("Environment", []) for word in _split(value)]
    named = [_env_file(value) for value in lists.get("EnvironmentFiles", []) if value.strip()]
    named = [(path, optional) for path, optional in named if not is_for_now(Path(path)) or files.there(Path(path))]
    fences = _fences(name)
    return Unit(
        name=name,
        load=properties.get("LoadState", ""),
        active=properties.get("ActiveState", ""),
        sub=properties.get("SubState", ""),
        enabled=properties.get("UnitFileState", ""),
        fragment=properties.get("FragmentPath", ""),
        argv=_argv(properties.get("ExecStart", "")),
        environment=tuple((key, value) for key, _, value in pairs if _may_leave(key, properties.get("ExecStart", ""))),
        env_files=tuple(path for path, _ in named),
        optional=tuple(path for path, may_be_missing in named if may_be_missing),
        user=properties.get("User", "") or "root",
        main_pid=int(properties.get("MainPID", "0") or 0),
        condition=properties.get("ConditionResult", "") == "yes",
        result=properties.get("Result", ""),
        drop_ins=tuple(_split(properties.get("DropInPaths", ""))),
        fences=tuple(dict.fromkeys(fence.run for fence in fences)),
        before=next((fence.before for fence in fences if fence.before), ""),
        program=_program(properties.get("ExecStart", "")),
        working_dir=properties.get("WorkingDirectory", ""),
        root=properties.get("RootDirectory", "") or properties.get("RootImage", ""),
        unset=tuple(_split(properties.get("UnsetEnvironment", ""))),
        passed=tuple(_split(properties.get("PassEnvironment", ""))),
        invocation=properties.get("InvocationID", ""),
        expands="no-env-expand" not in properties.get("ExecStartEx", "").partition(" ; flags=")[2].partition(" ; ")[0],
    )


def _may_leave(name: str, command: str) -> bool:
    """Whether a variable's value may leave the host: it tells how etcd, or what the unit runs, is set up, and is no secret."""
    return (name.startswith("ETCD_") or name in _USED.findall(command)) and not _SECRET.search(name)


def _env_file(value: str) -> tuple[str, bool]:
    path, _, ignore = value.rpartition(" (ignore_errors=")
    return path or value, ignore.startswith("yes")


def _program(value: str) -> str:
    path = value.partition("path=")[2].partition(" ; ")[0].strip()
    return path if path.startswith("/") else ""


def _split(value: str) -> list[str]:
    """Assignments as systemctl prints them: a word that needs it in double quotes, with a backslash before what a shell
    would look at and C's escapes for control characters (shell_maybe_quote in escape.c)."""
    words: list[str] = []
    word, begun, quote, position = "", False, "", 0
    while position < len(value):
        char = value[position]
        escape = _ESCAPE.match(value, position) if quote != "'" else None
        if escape:
            code = escape[1]
            word += chr(int(code, 8)) if code.isdigit() else _CONTROLS.get(code, code)
            begun, position = True, escape.end() - 1
        elif quote and char == quote:
            quote = ""
        elif not quote and char in "\"'":
            quote, begun = char, True
        elif not quote and char == " ":
            if begun:
                words.append(word)
            word, begun = "", False
        else:
            word, begun = word + char, True
        position += 1
    return [*words, word] if begun else words


def _argv(value: str) -> tuple[str, ...]:
    _, _, rest = value.partition("argv[]=")
    return tuple(rest.partition(" ; ignore_errors=")[0].split())


@dataclass(frozen=True)
class _Fence:
    """A drop-in that keeps a unit from starting, the run that wrote it, and what the unit was before."""

    path: Path
    run: str
    before: str


def _fences(unit: str) -> list[_Fence]:
    fences = []
    for name in files.names_in(folder_of(unit)):
        if not name.startswith(_FENCES) or not name.endswith(".conf"):
            continue
        path = folder_of(unit) / name
        try:
            lines = files.read_file(path).decode(errors="replace").splitlines()
        except FileNotFoundError:
            continue
        run = next((line[len(MARK) :].split(":")[0].strip() for line in lines if line.startswith(MARK)), "")
        before = next((line[len(BEFORE) :].strip() for line in lines if line.startswith(BEFORE)), "")
        fences.append(_Fence(path, run, before))
    return fences


@composite
def fenced_by(name: str) -> str:
    """The run whose fence a unit has; empty when none does. Only reads the file: systemd took it when it was written."""
    return next((fence.run for fence in _fences(name)), "")


def _reload() -> None:
    try:
        _systemctl("daemon-reload", seconds=60.0)
    except commands.ProgramError as err:
        raise RequorumError(f"systemd does not read its units again: {err}") from err


@composite
@time_limit(STOP_SECONDS * 6)
def fence(names: Sequence[str], run: str, *, shared: bool = False) -> tuple[Unit, ...]:
    """Keep units from starting and stop them, in this order; done twice, it changes nothing. Returns them as they were.

    What is not installed is passed over. A fence of another run is taken over; where the units are ``shared`` with other
    clusters it stays. One that is not shared is a member's, and is prepared (:func:`prepare`).
    """
    units = [unit for unit in show(names) if unit.there]
    unknown = False
    for unit in units:
        if run not in unit.fences:
            _write_fence(unit, run, f"{_FENCES}-{run}.conf" if shared else FENCE)
        needed = {str(fence.path) for fence in _fences(unit.name) if fence.run == run}
        if not shared:  # the prepared drop-in has the same condition as the fence
            needed = (needed - {str(folder_of(unit.name) / FENCE)}) | {prepare(unit.name)}
        unknown = unknown or not needed <= set(unit.drop_ins)
    if unknown:  # also where somebody died between writing a fence and telling systemd
        _reload()
    for unit in units:
        try:
            _systemctl("stop", unit.name, seconds=STOP_SECONDS)
        except commands.ProgramError as err:
            raise RequorumError(f"{unit.name} does not stop: {err}") from err
    return tuple(units)


def _write_fence(unit: Unit, run: str, name: str) -> None:
    path = folder_of(unit.name) / name
    files.make_dir(path.parent, 0o755)
    text = (
        f"{MARK}{run}: it must not start now\n"
        f"{BEFORE}{unit.before or f'{unit.active} {unit.enabled}'}\n"
        f"# `requorum resume {run}` goes on, `requorum rollback {run}` puts everything back.\n"
        f"[Unit]\nConditionPathExists=!{path}\n"
    )
    files.write_durably(path, text.encode(), 0o644)


@composite
def prove_fence(name: str) -> str:
    """Try to start a fenced unit; raises RequorumError unless systemd refuses. Returns what it said."""
    with contextlib.suppress(commands.ProgramError):
        _systemctl("start", "--no-block", name)
        _systemctl("start", name, seconds=20.0)
    (unit,) = show([name])
    if unit.active in ("active", "activating", "reloading") or unit.main_pid:
        raise RequorumError(f"the fence of {name} does not hold: it is {unit.active} ({unit.sub})")
    return f"{name} is {unit.active}, its condition failed" if not unit.condition else f"{name} is {unit.active}"


@composite
def unfence(names: Sequence[str], runs: Sequence[str] = (), *, reload: bool = True) -> None:
    """Take the fences of some runs away, all where none is named; starts nothing. Without ``reload``, call :func:`tidy`
    later."""
    if _without_fences(names, runs) and reload:
        _reload()


@composite
def tidy(names: Sequence[str]) -> None:
    """Reload if systemd still has a fence loaded whose file is gone; until then it warns that the unit has changed."""
    loaded = [Path(path) for unit in show(names) for path in unit.drop_ins]
    if any(path.name.startswith(_FENCES) and not files.there(path) for path in loaded):
        _reload()


def _without_fences(names: Sequence[str], runs: Sequence[str] = ()) -> bool:
    """Remove the files of the fences; returns whether there were any."""
    changed = False
    for name in names:
        for fence in _fences(name):
            if not runs or fence.run in runs:
                files.remove_made(fence.path)
                changed = True
        files.remove_if_empty(folder_of(name))
    return changed


def _prepared(name: str) -> tuple[Path, Path]:
    return Path("/run/systemd/system") / f"{name}.d" / PREPARED, Path("/run") / f"requorum-{name}.env"


@composite
def prepare(name: str) -> str:
    """Write the drop-in that names a member's fence, and the env file of :func:`release`; returns its path. It changes nothing
    while neither is there, and lasts until :func:`forget` or the next boot."""
    drop_in, env = _prepared(name)
    if not files.there(drop_in):
        files.make_dir(drop_in.parent, 0o755)
        text = f"[Unit]\nConditionPathExists=!{folder_of(name) / FENCE}\n[Service]\nEnvironmentFile=-{env}\n"
        files.write_durably(drop_in, text.encode(), 0o644)
    return str(drop_in)


def is_for_now(path: Path) -> bool:
    """Whether an env file is of :func:`release`: it is gone after the next boot."""
    return path.parent == Path("/run") and path.name.startswith("requorum-")


@composite
def release(names: Sequence[str], for_now: str = "") -> None:
    """Take the fences away; starts nothing. ``for_now`` are variables that count more than any env file, until
    :func:`forget` or the next boot."""
    unknown = False
    for unit in show(names):
        _, env = _prepared(unit.name)
        if for_now:
            files.write_durably(env, for_now.encode(), 0o644)
        else:
            files.remove_made(env)  # of a run that was given up
        unknown |= prepare(unit.name) not in unit.drop_ins  # the host has booted since its fence
    _without_fences(names)
    if unknown:
        _reload()


@composite
def forget(name: str) -> None:
    """Take back :func:`prepare`, and what :func:`release` set for now. A fence that is still there holds on."""
    drop_in, env = _prepared(name)
    for path in (env, _before(name)):  # first: the next drop-in would put settings that were left in force again
        if files.there(path):
            files.remove_made(path)
    if files.there(drop_in):
        files.remove_made(drop_in)
        files.remove_if_empty(drop_in.parent)
        _reload()


@composite
def settle(name: str, text: str) -> None:
    """Write the drop-in with settings of ours (none when ``text`` is empty)."""
    path = folder_of(name) / SETTINGS
    if text:
        files.make_dir(path.parent, 0o755)
        files.write_durably(path, text.encode(), 0o644)
    else:
        files.remove_made(path)
        files.remove_if_empty(path.parent)
    _reload()


@composite
@time_limit(STOP_SECONDS)
def start(names: Sequence[str], *, wait: bool) -> None:
    """Start units in this order. Without ``wait`` nothing is waited for: a Type=notify etcd is up with its quorum."""
    if names:
        with contextlib.suppress(commands.ProgramError):
            _systemctl("reset-failed", *names)
    for name in names:
        words = ["start", name] if wait else ["start", "--no-block", name]
        try:
            _systemctl(*words, seconds=STOP_SECONDS / 2)
        except commands.ProgramError as err:
            raise RequorumError(f"{name} could not be started: {err}", hint=f"journalctl -u {quote(name)}") from err


@composite
@time_limit(STOP_SECONDS + 10)
def stop(name: str) -> None:
    """Stop one unit."""
    try:
        _systemctl("stop", name, seconds=STOP_SECONDS)
    except commands.ProgramError as err:
        raise RequorumError(f"{name} does not stop: {err}") from err


@composite
def log(name: str, lines: int, seconds: float = 0.0, invocation: str = "") -> str:
    """The last lines that a unit wrote to the journal, or why they cannot be read: of the last seconds, or of one start of
    it, where that is said."""
    try:
        return read_log(name, lines, seconds, invocation)
    except commands.ProgramError as err:
        return f"{NO_JOURNAL}: {err}"


def read_log(name: str, lines: int, seconds: float = 0.0, invocation: str = "") -> str:
    """Return the same lines as :func:`log`. Raises ProgramError if the journal cannot be read."""
    since = [f"--since=-{seconds:.0f}s"] if seconds else []
    match = f"_SYSTEMD_INVOCATION_ID={invocation}" if invocation else f"_SYSTEMD_UNIT={name}"
    argv = ["journalctl", match, "-n", str(lines), "-o", "cat", "--no-pager", *since]
    return commands.run(argv, seconds=30.0).out


def _before(name: str) -> Path:
    return Path("/run") / f"requorum-{name}.before"


def _mark_of(name: str) -> str:
    try:
        return files.read_file(_before(name)).decode(errors="replace").strip()
    except OSError:
        return ""


@composite
def mark(name: str) -> None:
    """Write down, until the next boot, which start of a unit was its last: whatever that one said is not of the next."""
    (unit,) = show([name])
    files.write_durably(_before(name), f"{unit.invocation}\n".encode(), 0o644)


@composite
def last_words(name: str) -> str:
    """The last thing that a unit wrote to the journal since it was started last, the reason of its death before others:
    never a reason of a start before."""
    (unit,) = show([name])
    if not unit.invocation:
        return f"it has not been started since this host booted (journalctl -u {quote(name)} tells of before)"
    if unit.invocation == _mark_of(name):
        return f"systemd has not begun to start it (systemctl status {quote(name)} says why)"
    text = log(name, 200, invocation=unit.invocation)
    lines = [line for line in text.splitlines() if '"level":"fatal"' in line or "panic" in line]
    return lines[-1][:400] if lines else commands.last_line(text)
