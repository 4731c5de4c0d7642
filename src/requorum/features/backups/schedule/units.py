"""Write the systemd service and timer of a backup schedule, without I/O.

The timer fires at least twice in each period, and ``backup create --if-due`` asks the stores whether there is work to do.
Machines therefore cover for each other without a lock or any contact between them.
"""

from dataclasses import dataclass
from pathlib import Path

from requorum.base import errors
from requorum.deployments.systemd import exec_line
from requorum.inventory.backups import TimeOfDay

UNIT_DIRECTORY = Path("/etc/systemd/system")
SETTINGS_DIRECTORY = Path("/etc/requorum-backup")
PROGRAMS_DIRECTORY = Path("/opt/requorum-backup")
RESULTS_DIRECTORY = Path("/var/lib/requorum-backup")
_TRIAL_DIRECTORY = Path("/run/requorum-probe")
_TRIAL_SECONDS = 100
_TURNS_SECONDS = 600
"""The time over which the nodes take their turns after a period with a time of day has begun."""
INVENTORY_KEY, DIGEST_KEY = "X-Inventory", "X-Settings"
_INTERVALS = (30, *(60 * n for n in (1, 2, 5, 10, 15, 30)), *(3600 * n for n in (1, 2, 3, 6)))
_RESTARTS_ONESHOT = 244
"""The first systemd version that accepts ``Restart=`` with ``Type=oneshot``."""
_REPORTS_RESULT = 232
"""The first systemd version that tells ``ExecStopPost=`` how the service ended."""
_RECORD = 'umask 022; mkdir -p "${0%/*}"; echo "$SERVICE_RESULT $EXIT_STATUS $(LC_ALL=C date -u "+%a %F %T UTC")" >"$0"'
_HEADER = "# Written by `requorum backup schedule`. Put your changes in a drop-in, with `systemctl edit`."
_HARDENING = (
    # PrivateTmp is left off: a store in /var/tmp would seem to work, and vanish after each run.
    "UMask=0077",
    "LimitCORE=0",
    "OOMScoreAdjust=500",
    "NoNewPrivileges=yes",
    "ProtectSystem=full",
    "ProtectKernelModules=yes",
    "ProtectKernelLogs=yes",
    "LockPersonality=yes",
    "RestrictRealtime=yes",
    "RestrictAddressFamilies=AF_UNIX AF_INET AF_INET6 AF_NETLINK",
    "SystemCallArchitectures=native",
    "SystemCallErrorNumber=EPERM",
)
_BESIDE_MEMBER = (
    # Container tools need mounts, namespaces, cgroups and their lock files.
    "ReadWritePaths=-/etc/containers -/etc/cni",
    "CapabilityBoundingSet=~CAP_SYS_BOOT CAP_SYS_TIME CAP_SYS_RAWIO CAP_MAC_ADMIN CAP_WAKE_ALARM",
    "SystemCallFilter=~@clock @cpu-emulation @module @obsolete @raw-io @reboot @swap",
)
_OVER_SSH = (
    "PrivateDevices=yes",
    "ProtectClock=yes",
    "ProtectControlGroups=yes",
    "ProtectHostname=yes",
    "ProtectKernelTunables=yes",
    "RestrictNamespaces=yes",
    "RestrictSUIDSGID=yes",
    "CapabilityBoundingSet=CAP_DAC_OVERRIDE CAP_FOWNER CAP_CHOWN",
    "SystemCallFilter=@system-service",
)


@dataclass(frozen=True, slots=True)
class Paths:
    """The files of one cluster's schedule, or of the ``trial`` that tests it first. ``cluster`` is its name in the stores."""

    cluster: str
    trial: bool = False

    @property
    def service(self) -> Path:
        """The service unit."""
        name = "".join(chr(byte) if byte < 128 else f"\\x{byte:02x}" for byte in self.cluster.encode())
        if self.trial:
            return Path(f"/run/systemd/system/requorum-probe-{name}.service")
        return UNIT_DIRECTORY / f"requorum-backup-{name}.service"

    @property
    def timer(self) -> Path:
        """The timer unit."""
        return self.service.with_suffix(".timer")

    @property
    def archiver(self) -> Path:
        """The service that ships the WAL archive."""
        return self.service.with_name(self.service.name.replace("-backup-", "-archive-", 1))

    @property
    def settings(self) -> Path:
        """The directory that only root can read."""
        return (_TRIAL_DIRECTORY if self.trial else SETTINGS_DIRECTORY) / self.cluster

    @property
    def programs(self) -> Path:
        """The directory for copies of requorum."""
        return PROGRAMS_DIRECTORY / self.cluster

    @property
    def result(self) -> Path:
        """The trial's output, or the time and result of the last run, which systemd forgets at a reboot."""
        return (_TRIAL_DIRECTORY if self.trial else RESULTS_DIRECTORY) / f"{self.cluster}.result"

    @property
    def environment(self) -> Path:
        """The service's environment file, which holds its credentials."""
        return self.settings / "environment"

    @property
    def inventory(self) -> Path:
        """A node's own inventory."""
        return self.settings / "requorum.yaml"


@dataclass(frozen=True, slots=True, kw_only=True)
class Job:
    """What a service runs, and how.

    - ``phase``: this machine's turn, as a fraction of the timer's interval
    - ``digest``: a hash of the settings that only a reinstall updates
    - ``environment``: ``NAME=VALUE`` settings that every user may see
    - ``writable``: directories to exempt from the read-only mounts
    - ``beside_member``: whether a member is reached without ssh
    """

    paths: Paths
    argv: tuple[str, ...]
    inventory: str
    every: float
    phase: float
    digest: str
    user: str = "root"
    directory: str = "/"
    environment: tuple[str, ...] = ()
    writable: tuple[str, ...] = ()
    beside_member: bool = False
    at: TimeOfDay | None = None


def interval(every: float) -> int:
    """Return the seconds between two checks for a due backup."""
    return max(seconds for seconds in _INTERVALS if seconds <= every / 2)


def calendar(every: float, phase: float) -> str:
    """Return an ``OnCalendar=`` value. It is in UTC, so that time zones and daylight saving time shift no turn.

    Nodes take evenly spaced turns. A bastion's turn depends on its host name.
    """
    step = interval(every)
    offset = int(step * phase)
    hour, minute, second = offset // 3600, offset // 60 % 60, offset % 60
    if step >= 3600:
        return f"*-*-* {hour:02}/{step // 3600}:{minute:02}:{second:02} UTC"
    return f"*-*-* *:{minute:02}/{step // 60}:{second:02} UTC" if step >= 60 else f"*-*-* *:*:{second:02}/{step} UTC"


def _period_starts(job: Job) -> tuple[str, ...]:
    """Return the settings that fire as each period begins, if the schedule has a time of day."""
    if job.at is None:
        return ()
    first = job.at.minutes * 60 + int(job.phase * _TURNS_SECONDS)
    # systemd omits a time that the clocks skip in spring. On any other day, no backup is due an hour later.
    starts = (first,) if job.at.zone == "UTC" else (first, first + 3600)
    return tuple(f"OnCalendar=*-*-* {_times_of_day(start, job.every)} {job.at.zone}" for start in starts)


def _times_of_day(first: int, every: float) -> str:
    hours = sorted({int(first + n * every) // 3600 % 24 for n in range(24)})
    return f"{','.join(f'{hour:02}' for hour in hours)}:{first // 60 % 60:02}:{first % 60:02}"


def timer_text(job: Job) -> str:
    """Return the timer unit."""
    lines = (
        *(_HEADER, "[Unit]", f"Description=Check whether etcd cluster {job.paths.cluster} is due for a backup"),
        *("", "[Timer]", f"OnCalendar={calendar(job.every, job.phase)}", *_period_starts(job)),
        *("AccuracySec=1s", "Persistent=true"),
        *("", "[Install]", "WantedBy=timers.target"),
    )
    return "\n".join(lines) + "\n"


def service_text(job: Job, systemd_version: int) -> str:
    """Return the service unit."""
    step = interval(job.every)
    trial, argv = job.paths.trial, job.argv
    retries = step >= 600 and systemd_version >= _RESTARTS_ONESHOT and not trial  # otherwise the timer is the retry
    if trial:
        argv = ("sh", "-c", 'exec "$@" >"$0" 2>&1', str(job.paths.result), *argv)
    record = ("/bin/sh", "-c", _RECORD, str(job.paths.result))
    lines = (
        _HEADER,
        "[Unit]",
        f"Description=Back up etcd cluster {job.paths.cluster}",
        "Wants=network-online.target",
        "After=network-online.target remote-fs.target time-sync.target",
        f"StartLimitIntervalSec={step - 60 if retries else 0}",
        "StartLimitBurst=6",
        f"{INVENTORY_KEY}={exec_line.quote_word(job.inventory)}",
        f"{DIGEST_KEY}={job.digest}",
        "",
        "[Service]",
        "Type=oneshot",
        *_command(job, argv),
        *(() if trial or systemd_version < _REPORTS_RESULT else (f"ExecStopPost=-+{exec_line.join(record)}",)),
        "SyslogIdentifier=requorum",
        f"SuccessExitStatus={errors.DONE_WITH_WARNINGS}",
        f"TimeoutStartSec={_TRIAL_SECONDS if trial else min(max(job.every, 3600), 6 * 3600):.0f}",
        *(("Restart=on-failure", "RestartSec=60") if retries else ()),
        *_limits(job),
    )
    return "\n".join(lines) + "\n"


def archiver_text(job: Job) -> str:
    """Return the service that keeps ``backup archive --follow`` running."""
    lines = (
        *(_HEADER, "[Unit]", f"Description=Archive the WAL of etcd cluster {job.paths.cluster}"),
        *("Wants=network-online.target", "After=network-online.target remote-fs.target time-sync.target"),
        *("StartLimitIntervalSec=0", "", "[Service]", *_command(job, job.argv), "SyslogIdentifier=requorum"),
        *("Restart=always", "RestartSec=5", *_limits(job)),
        *("", "[Install]", "WantedBy=multi-user.target"),
    )
    return "\n".join(lines) + "\n"


def _command(job: Job, argv: tuple[str, ...]) -> tuple[str, ...]:
    return (
        f"User={job.user}",
        f"WorkingDirectory=-{job.directory.replace('%', '%%').rstrip('/')}/",  # takes no quotes or escapes
        *(f"Environment={exec_line.quote_word(entry, literal=False)}" for entry in job.environment),
        f"EnvironmentFile={job.paths.environment}",
        # Under SELinux, systemd cannot itself start a program in a home directory.
        f"ExecStart=/usr/bin/env {exec_line.join(argv)}",
    )


def _limits(job: Job) -> tuple[str, ...]:
    return (
        *_HARDENING,
        *(_BESIDE_MEMBER if job.beside_member else _OVER_SSH),
        *(f"ReadWritePaths={exec_line.quote_word('-' + path, literal=False)}" for path in job.writable),
    )


def setting(unit_text: str, key: str) -> str:
    """Return a setting as it is written in one of these units, or an empty string."""
    return next((line.partition("=")[2] for line in unit_text.split("\n") if line.startswith(f"{key}=")), "")
