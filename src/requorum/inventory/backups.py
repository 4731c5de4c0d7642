"""The inventory's ``backups`` settings."""

import contextlib
import datetime
import os
import re
from dataclasses import dataclass
from pathlib import Path

from requorum.base.user_input import durations, time_zones, times_and_names
from requorum.inventory.fields import CONTROL_CHARS

URL_CREDENTIALS = re.compile(r"://[^/]*@|://[^/:]*:.*@|^[^/:@]*:(?!/).*@|://.*\?.*=", re.DOTALL)
"""A pattern for a password or a query in a URL. An AWS secret key can contain slashes."""
SECOND_KEY = re.compile(r"[\s,;](?:age1[0-9a-z]{20}|ssh-[a-z0-9]+\s+AAAA)", re.IGNORECASE)
"""A pattern for a public key that follows another. After an ssh key, it would be taken for that key's comment."""
_SSH = re.compile(r"((?:\w[\w.@-]*@)?(?:\w[\w.-]*|\[[0-9A-Fa-f:.]+\])):(/.*)")


@dataclass(frozen=True, slots=True, kw_only=True)
class Scheme:
    """A kind of store whose URL is ``SCHEME://BUCKET/PREFIX``.

    - ``implementation``: the ``MODULE:CLASS`` that takes the store's settings and a timeout in seconds.
    - ``options``: the fields of :class:`StoreSettings` that apply to it.
    - ``server_hint``: how to name the server, which is not part of the URL.
    """

    implementation: str
    options: tuple[str, ...]
    server_hint: str


SCHEMES = {
    "s3": Scheme(
        implementation="requorum.features.backups.stores.s3:S3Store",
        options=("endpoint", "region", "ca_file", "path_style", "sse", "sse_kms_key_id", "profile"),
        server_hint="set the server with `endpoint` or AWS_ENDPOINT_URL",
    )
}
STORE_FORMS = f"use a directory, [USER@]HOST:/PATH or {' or '.join(f'{name}://BUCKET/PREFIX' for name in SCHEMES)}"


def scheme_of(url: str) -> str:
    """Return the key in SCHEMES of a store's URL, or an empty string for a directory or an ssh host."""
    name, separator, _ = url.lower().partition("://")
    return name if separator and name in SCHEMES else ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Retention:
    """The backups to keep. ``within`` is in seconds, and the other fields are counts. Zero turns a rule off."""

    last: int = 0
    hourly: int = 0
    daily: int = 0
    weekly: int = 0
    monthly: int = 0
    yearly: int = 0
    within: float = 0.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Signing:
    """The public keys whose signatures are trusted, and the path of this machine's private key, if it has one.

    Without any signer, nothing is trusted. A mistake in the settings must not turn the checks off.
    """

    signers: tuple[str, ...] = ()
    key: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreSettings:
    """A store's location and options. Credentials are never part of them.

    ``url`` is an absolute directory, ``[USER@]HOST:/PATH`` or ``s3://BUCKET/PREFIX``. ``keep`` replaces the cluster's
    retention policy in this store; one without rules keeps everything. ``signing`` is the cluster's. The other fields
    apply to S3:

    - ``path_style``: None selects path-style addressing if there is a custom endpoint.
    - ``sse``: the server-side encryption to request: "AES256", "aws:kms" or "aws:kms:dsse".
    - ``profile``: the AWS profile to take credentials from.
    """

    url: str
    endpoint: str = ""
    region: str = ""
    ca_file: str = ""
    path_style: bool | None = None
    sse: str = ""
    sse_kms_key_id: str = ""
    profile: str = ""
    keep: Retention | None = None
    signing: Signing | None = None


@dataclass(frozen=True, slots=True)
class TimeOfDay:
    """The minutes after midnight in a time zone, which is "UTC" or an IANA name."""

    minutes: int
    zone: str = "UTC"

    def __str__(self) -> str:
        return f"{self.minutes // 60:02}:{self.minutes % 60:02} {self.zone}"


BASE_AFTER = 500_000
"""About three hours of a modest Kubernetes cluster's entries, or a minute of replay."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ArchiveSettings:
    """The seconds between two shipments of the WAL archive, and how far back in seconds any time stays restorable.

    ``base_after`` is the number of entries after the newest backup at which the archiver takes another, or 0 for never.
    """

    every: float
    keep: float = 7 * 86400.0
    base_after: int = BASE_AFTER


ARCHIVE_EXAMPLE = "set `archive: {every: 1m}` under `backups` in the inventory"


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupSettings:
    """Where, when and how to back up a cluster.

    - ``name``: the main cluster's directory in each store. If empty, it is the cluster's default name.
    - ``every``: the seconds between scheduled backups, or 0 if there is no schedule.
    - ``at``: a time at which a period begins. Without it, periods count from the Unix epoch.
    - ``recipients``: the age or ssh public keys to encrypt to.
    - ``include_secrets``: whether to include certificates and the EncryptionConfiguration.
    - ``heartbeat``: the command to run after each successful backup.
    - ``problem``: why the settings are invalid. It stops the backup commands, but never a recovery.
    """

    name: str = ""
    stores: tuple[StoreSettings, ...] = ()
    every: float = 0.0
    at: TimeOfDay | None = None
    keep: Retention | None = None
    recipients: tuple[str, ...] = ()
    include_secrets: bool = False
    heartbeat: tuple[str, ...] = ()
    problem: str = ""
    archive: ArchiveSettings | None = None
    signing: Signing | None = None

    def keep_in(self, store: StoreSettings) -> Retention | None:
        """Return the policy for a store, or None if nothing is deleted from it."""
        keep = store.keep or self.keep
        return None if keep == Retention() else keep

    @property
    def keep_archive(self) -> float:
        """How far back in seconds the WAL archive must stay restorable, or 0 if none is configured."""
        return self.archive.keep if self.archive else 0.0

    @property
    def prunes(self) -> bool:
        """Whether any store has a retention policy."""
        return any(map(self.keep_in, self.stores)) if self.stores else bool(self.keep)


def parse_store(text: str, directory: Path) -> StoreSettings:
    """Parse and normalize a store's location. A relative path starts at ``directory``.

    Raises ValueError, whose message never includes credentials.
    """
    text = text.strip()
    if URL_CREDENTIALS.search(text):
        raise ValueError("a store's URL cannot contain credentials or a query; use AWS's variables or an ssh key")
    if not text or CONTROL_CHARS.search(text):
        raise ValueError(f"a store cannot be empty or contain control characters; {STORE_FORMS}")
    if problem := times_and_names.pasting_problem(text, from_disk=os.path.isdir(directory / text)):
        raise ValueError(problem)
    if re.search(r",\s+(?:/|~/|\S+:/)", text):
        raise ValueError(f"{text[:80]!r} names several stores; list each one separately")
    if scheme := scheme_of(text):
        bucket, *prefix = text.partition("://")[2].split("/")
        if not re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9._-]*", bucket) or {".", ".."} & {*prefix}:
            raise ValueError(f"expected {scheme}://BUCKET/PREFIX; {SCHEMES[scheme].server_hint}")
        return StoreSettings(url="/".join((f"{scheme}://{bucket}", *filter(None, prefix))))
    text = re.sub("^file://(?=/)", "", text)
    if ":" in text.partition("/")[0]:
        remote = _SSH.fullmatch(text)
        if not remote or "://" in text or remote[1].lower() in SCHEMES:
            raise ValueError(f"{text[:80]!r} is not a store; {STORE_FORMS}")
        return StoreSettings(url=f"{remote[1]}:{os.path.normpath(remote[2])}")
    path = os.path.expanduser(text)
    if path.startswith(("~", "$")):
        raise ValueError(f"cannot expand {text[:80]!r}; use an absolute path")
    return StoreSettings(url=os.path.abspath(directory / path))


def parse_period(text: str) -> float:
    """Convert a positive duration such as ``30m``, ``1d12h`` or ``daily`` to seconds. Raises ValueError."""
    with contextlib.suppress(ValueError):
        if seconds := times_and_names.parse_duration(text):
            return seconds
    raise ValueError(f"invalid duration {text[:80]!r}; use a value such as 6h, 1d or 2w")


def parse_archive_interval(text: str) -> float:
    """Convert the time between two shipments to seconds. Raises ValueError."""
    with contextlib.suppress(ValueError):
        if 1 <= (seconds := times_and_names.parse_duration(text)) <= 3600:
            return seconds
    raise ValueError(f"invalid interval {text[:80]!r}; use a value from 1s to 1h, such as 5s or 1m")


def time_zone(name: str) -> datetime.tzinfo:
    """Return "UTC" or an IANA time zone. Raises KeyError, ValueError or OSError if this machine lacks it."""
    return time_zones.time_zone(name)


def parse_time_of_day(text: str) -> TimeOfDay:
    """Parse a time such as ``03:30``, ``03:30 +08:00`` or ``03:30 Europe/Berlin``. Raises ValueError."""
    clock = r"([01]?[0-9]|2[0-3]):([0-5][0-9])(?::00)?"
    offset = r"(?: UTC| GMT| |(?=\+))([-+][0-9:]{1,5})"  # without a space, 03:00-04:00 may be a range
    match = re.fullmatch(rf"{clock}(?:Z|{offset}| ([A-Za-z][\w/+-]{{0,60}}))?", durations.normalize(text), re.ASCII)
    if not match:
        raise ValueError(
            f"invalid time of day {text[:80]!r}; use a quoted value such as '03:30' or '03:30 Europe/Berlin'"
        )
    minutes = int(match[1]) * 60 + int(match[2])
    if match[3]:  # systemd's timers take no offset
        return TimeOfDay((minutes - time_zones.parse_offset(match[3]) // datetime.timedelta(minutes=1)) % (24 * 60))
    zone = match[4] if match[4] and match[4].upper() not in ("UTC", "Z") else "UTC"
    try:
        return TimeOfDay(minutes, str(time_zone(zone)))
    except (KeyError, ValueError, OSError):
        raise ValueError(
            f"this machine knows no time zone {zone!r}; use a name such as Europe/Berlin, or install tzdata"
        ) from None


def parse_retention_period(text: str) -> float:
    """Convert the time to keep backups to seconds. Raises ValueError, also for ``m``, which restic reads as months."""
    seconds = parse_period(text)
    if re.search("m(?![A-Za-z])", durations.normalize(text)):
        raise ValueError(f"{text!r} could mean minutes or months; use a value such as 12h, 30d or 1y")
    return seconds


def format_period(seconds: float) -> str:
    """Format a duration in the largest unit that divides it."""
    unit = next((unit for unit in "dhm" if seconds % times_and_names.UNIT_SECONDS[unit] == 0), "s")
    return f"{seconds / times_and_names.UNIT_SECONDS[unit]:.12g}{unit}"
