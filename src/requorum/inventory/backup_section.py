"""Read and write the ``backups`` section of an inventory.

Each setting is read on its own, so that a mistake in one does not hide the valid stores from a recovery.
"""

import contextlib
import difflib
import os
import re
from collections.abc import Callable
from dataclasses import asdict, replace
from pathlib import Path
from typing import TypeVar

from requorum.inventory import backups, hooks, recipients, signers
from requorum.inventory.backups import ArchiveSettings, BackupSettings, Retention, Signing, StoreSettings
from requorum.inventory.fields import Field, Invalid, WrongType

T = TypeVar("T")

KEY = "backups"
ANSIBLE_VARIABLE = "requorum_backups"
UNUSABLE = "\0"
"""A stand-in that no setting accepts. Removing a value would select its default, such as AWS for ``endpoint``."""
_KEYS = ("name", "stores", "every", "at", "keep", "recipients", "include_secrets", "heartbeat", "archive")
_SIGNING_KEYS = ("signers", "signing_key")
_OPTIONS = tuple(dict.fromkeys(key for scheme in backups.SCHEMES.values() for key in scheme.options))
_COUNTS = ("last", "hourly", "daily", "weekly", "monthly", "yearly")
_KEEP_ALL = "all"
_DAY = 86400.0
_MIN_BASE_AFTER = 100
_CREDENTIAL_KEY = re.compile(r"access.?key|secret.?key|^secret$|password|token|credential|identity", re.IGNORECASE)
_PRIVATE_KEY = re.compile(r"AGE-SECRET-KEY-|AGE-PLUGIN-[A-Z0-9]+-1|PRIVATE KEY-", re.IGNORECASE)


def parse(section: Field, directory: Path) -> tuple[BackupSettings, list[Invalid]]:
    """Return the valid settings, and an error for each of the others. No error includes a secret."""
    errors: list[Invalid] = []
    section = Field(_without_secrets(section, errors), section.keys)

    def read(parser: Callable[[Field], T], field: Field) -> T | None:
        try:
            return parser(field)
        except Invalid as err:
            errors.append(err)
        except ValueError as err:
            errors.append(field.invalid(str(err)))
        return None

    read(lambda field: field.allow(*_KEYS, *_SIGNING_KEYS), section)
    if not isinstance(section.value, dict):
        return BackupSettings(), errors
    signing = None
    # A misspelled key must not turn the checks off.
    if any("sign" in key.lower() or difflib.get_close_matches(key, _SIGNING_KEYS, cutoff=0.8) for key in section.value):
        entries = read(_signer_entries, section["signers"]) or ()
        keys = [key for it in entries for key in read(lambda field: signers.read(field.text(), directory), it) or ()]
        path = read(lambda field: _path(field, directory), section["signing_key"]) or ""
        signing = Signing(signers=tuple(dict.fromkeys(keys)), key=path)
    stores: dict[tuple[str, str], StoreSettings] = {}
    for entry in read(Field.entries, section["stores"]) or ():
        if store := read(lambda field: _store(field, directory), entry):
            sse, key_id = read(_server_side_encryption, entry) or ("", "")  # only writers need these
            store = replace(store, keep=read(_store_keep, entry), signing=signing)
            if (store.url, store.endpoint) in stores:
                errors.append(entry.invalid("the store is listed twice"))
            stores.setdefault((store.url, store.endpoint), replace(store, sse=sse, sse_kms_key_id=key_id))
    every, at = read(_every, section["every"]) or 0.0, read(_at, section["at"])
    if at and every and (every % 3600 or (every % _DAY and _DAY % every)):
        errors.append(
            section["at"].invalid("a time of day needs a period of whole days, or of hours that divide a day")
        )
    settings = BackupSettings(
        name=read(_name, section["name"]) or "",
        stores=tuple(stores.values()),
        every=every or (_DAY if at else 0.0),
        at=at,
        keep=read(_keep, section["keep"]),
        recipients=read(lambda field: _recipients(field, directory), section["recipients"]) or (),
        include_secrets=read(Field.boolean, section["include_secrets"]) or False,
        heartbeat=read(_heartbeat, section["heartbeat"]) or (),
        archive=read(_archive, section["archive"]),
        signing=signing,
    )
    if settings.archive and not settings.recipients:
        errors.append(section["archive"].invalid("the WAL archive is always encrypted", "add `recipients`"))
    if settings.include_secrets and not settings.recipients:
        errors.append(section["include_secrets"].invalid("secrets are only stored encrypted", "add `recipients`"))
    return settings, errors


def with_problem(settings: BackupSettings, message: str, hint: str) -> BackupSettings:
    """Mark the settings as invalid."""
    return replace(settings, problem=f"{message}; {hint}" if hint else message)


def notes(settings: BackupSettings) -> tuple[str, ...]:
    """Return a note if the settings are invalid."""
    return (f"the backup settings are invalid, so no backup is taken: {settings.problem}",) if settings.problem else ()


def to_entry(settings: BackupSettings) -> dict[str, object]:
    """Convert settings back to a section that :func:`parse` accepts."""
    stores = [_store_entry(store) for store in settings.stores]
    entry = {
        "name": settings.name,
        "stores": [store if len(store) > 1 else store["url"] for store in stores],
        "every": settings.every and backups.format_period(settings.every),
        "at": settings.at and str(settings.at),
        "keep": _keep_entry(settings.keep or Retention()),
        "recipients": [*settings.recipients],
        "include_secrets": settings.include_secrets,
        "heartbeat": [*settings.heartbeat],
        "archive": settings.archive and _archive_entry(settings.archive),
    }
    section: dict[str, object] = {key: value for key, value in entry.items() if value}
    if signing := settings.signing:
        section |= {"signers": [*signing.signers]} | ({"signing_key": signing.key} if signing.key else {})
    return section


def _archive_entry(archive: ArchiveSettings) -> dict[str, object]:
    entry: dict[str, object] = {"every": backups.format_period(archive.every), "keep": _duration_entry(archive.keep)}
    if archive.base_after != backups.BASE_AFTER:  # a node may run an earlier release, which rejects this key
        entry["base_after"] = archive.base_after
    return entry


def _keep_entry(keep: Retention) -> dict[str, object]:
    entry = {key: value for key, value in asdict(keep).items() if value}
    if within := keep.within:
        entry["within"] = _duration_entry(within)
    return entry


def _duration_entry(seconds: float) -> str:
    """A time to keep something cannot be given in minutes."""
    return f"{seconds:.12g}s" if seconds % 3600 else backups.format_period(seconds)


def _store_entry(store: StoreSettings) -> dict[str, object]:
    entry = {key: value for key, value in asdict(replace(store, signing=None)).items() if value not in ("", None)}
    if store.keep:
        entry["keep"] = _keep_entry(store.keep) or _KEEP_ALL
    return entry


def _without_secrets(field: Field, errors: list[Invalid]) -> object:
    """Return a value with its secrets removed, because other errors quote values. Add an error for each secret."""
    value = field.value
    if isinstance(value, list):
        return [_without_secrets(entry, errors) for entry in field.entries()]
    if isinstance(value, dict):
        kept = {}
        for key in value:
            if _CREDENTIAL_KEY.search(str(key)) or _is_secret(str(key)):
                # In `{password:x}`, the secret is part of the key.
                errors.append(_secret_error(field[key] if re.fullmatch(r"[A-Za-z_-]+", key) else field))
            else:
                kept[str(key)] = _without_secrets(field[key], errors)
        return kept
    if isinstance(value, str) and (_PRIVATE_KEY.search(value) if "heartbeat" in field.keys else _is_secret(value)):
        errors.append(_secret_error(field))
        return UNUSABLE if len(field.keys) > 2 else None
    return value


def _is_secret(text: str) -> bool:
    return bool(_PRIVATE_KEY.search(text) or (backups.URL_CREDENTIALS.search(text) and not recipients.KEY.match(text)))


def _secret_error(field: Field) -> Invalid:
    if {*_SIGNING_KEYS} & {*field.keys}:
        hint = "list public keys in `signers`, and the private key's path in `signing_key`"
        return field.invalid("private keys are not allowed in the inventory", hint)
    return field.invalid(
        "credentials, private keys and URL queries are not allowed in the inventory",
        "list the public key, which `age-keygen -y FILE` prints"
        if "recipients" in field.keys
        else "supply credentials through AWS's environment variables or files, or an ssh key",
    )


def _store(entry: Field, directory: Path) -> StoreSettings:
    if not isinstance(entry.value, dict):
        return backups.parse_store(entry.name(), directory)
    entry.allow("url", "keep", *_OPTIONS)
    if entry["url"].unset:
        raise entry.invalid("a store must have a `url`")
    store = replace(
        backups.parse_store(entry["url"].name(), directory),
        endpoint=entry["endpoint"].name().rstrip("/"),
        region=entry["region"].name(),
        ca_file=_path(entry["ca_file"], directory),
        path_style=None if entry["path_style"].unset else entry["path_style"].boolean(),
        profile=entry["profile"].name(),
    )
    if store.endpoint and not re.fullmatch(r"https?://[^\s/]\S*", store.endpoint):
        raise entry["endpoint"].invalid("expected a URL such as https://s3.example.com:9000")
    for key in _OPTIONS:
        names = [name for name, scheme in backups.SCHEMES.items() if key in scheme.options]
        if not entry[key].unset and backups.scheme_of(store.url) not in names:
            raise entry[key].invalid(
                f"the setting applies only to an {' or '.join(f'{name}://' for name in names)} store"
            )
    return store


def _path(field: Field, directory: Path) -> str:
    return field.name() and os.path.abspath(directory / os.path.expanduser(field.name()))


def _signer_entries(field: Field) -> list[Field]:
    entries = [field] if isinstance(field.value, str) and field.value else field.entries()
    if not entries:
        raise field.invalid("no signer is listed", "list the public key, which `ssh-keygen -y -f FILE` prints")
    return entries


def _server_side_encryption(entry: Field) -> tuple[str, str]:
    if not isinstance(entry.value, dict):
        return "", ""
    key_id = entry["sse_kms_key_id"].name()
    if entry["sse"].unset and not key_id:
        return "", ""
    sse = entry["sse"].choice(("AES256", "aws:kms", "aws:kms:dsse"), "aws:kms")
    if key_id and sse == "AES256":
        raise entry["sse_kms_key_id"].invalid("a KMS key needs `sse: aws:kms`")
    return sse, key_id


def _store_keep(entry: Field) -> Retention | None:
    if not isinstance(entry.value, dict) or "keep" not in entry.value:
        return None
    field = entry["keep"]
    if field.value == _KEEP_ALL:
        return Retention()
    if not (isinstance(field.value, dict) and field.value):  # it could mean either `all` or the cluster's policy
        raise field.invalid("expected a retention policy", f"use rules such as `{{yearly: 5}}`, or `{_KEEP_ALL}`")
    return _keep(field)


def _name(field: Field) -> str:
    name = field.name()
    if name and not re.fullmatch(r"\w[\w.-]{0,99}", name):
        raise field.invalid(
            f"{name[:80]!r} is not a valid name",
            "use up to 100 letters, digits, hyphens, underscores and periods, and start with a letter or digit",
        )
    return name


def _every(field: Field) -> float:
    if field.unset:
        return 0.0
    if re.match(r"\d+:\d|\S+ \S+ \S+ \S+ \S", field.text()):
        raise field.invalid("expected a period such as 6h or 1d", "for a time of day, use `at: '03:30'`")
    seconds = backups.parse_period(field.text())
    if not 60 <= seconds <= 365 * 86400:
        raise field.invalid("the time between backups must be between 1m and 1y")
    return seconds


def _archive(field: Field) -> ArchiveSettings | None:
    if field.unset:
        return None
    if not isinstance(field.value, dict) or field["every"].unset:
        raise field.invalid("expected an interval", "write `archive: {every: 1m}`")
    field.allow("every", "keep", "base_after")
    if isinstance(field["keep"].value, dict | list):
        raise field["keep"].invalid("expected a period", "write `keep: 7d`")
    settings = ArchiveSettings(
        every=backups.parse_archive_interval(field["every"].text()), base_after=_base_after(field["base_after"])
    )
    return (
        settings
        if field["keep"].unset
        else replace(settings, keep=backups.parse_retention_period(field["keep"].text()))
    )


def _base_after(field: Field) -> int:
    if field.unset:
        return backups.BASE_AFTER
    with contextlib.suppress(WrongType):  # that would also stop a recovery, for a slip such as `500k`
        count = field.integer()
        if count == 0 or count >= _MIN_BASE_AFTER:
            return count
    raise field.invalid(
        f"expected a number of entries, at least {_MIN_BASE_AFTER}",
        f"write digits without quotes, such as {backups.BASE_AFTER}, or 0 to take no interim bases",
    )


def _at(field: Field) -> backups.TimeOfDay | None:
    if isinstance(field.value, int):  # YAML 1.1 reads 14:30 as a number in base 60
        raise field.invalid("expected a time of day", "put it in quotes, as in `at: '14:30'`")
    return None if field.unset else backups.parse_time_of_day(field.text())


def _keep(field: Field) -> Retention | None:
    if field.value == _KEEP_ALL:
        return None
    counts, within = {key: field[key].integer() for key in _COUNTS}, field["within"].text()
    field.allow(*_COUNTS, "within")
    if not field.value:
        return None
    for key, count in counts.items():
        if count < 0:
            raise field[key].invalid("the count cannot be negative")
    try:
        keep = Retention(**counts, within=backups.parse_retention_period(within) if within else 0.0)
    except ValueError as err:
        raise field["within"].invalid(str(err)) from err
    if keep == Retention():
        raise field.invalid("no rule keeps a backup", "add one such as `daily: 7`, or use `keep: all`")
    return keep


def _recipients(field: Field, directory: Path) -> tuple[str, ...]:
    return tuple(
        key
        for entry in field.entries()
        for key in recipients.from_file(entry.text().strip(), directory) or [_recipient(entry)]
    )


def _recipient(field: Field) -> str:
    recipient = field.text().strip()
    if backups.SECOND_KEY.search(recipient):
        raise field.invalid("the entry holds more than one key", "separate the keys with commas, or list one per line")
    if not recipients.KEY.fullmatch(recipient):  # the value is not quoted, because it may be a passphrase
        raise field.invalid(
            "expected a complete public key that starts with age1, ssh-ed25519 or ssh-rsa, or an existing file of keys"
        )
    return recipient


def _heartbeat(field: Field) -> tuple[str, ...]:
    if field.unset or field.value == []:
        return ()
    if isinstance(field.value, str):  # the value is not quoted, because it may hold a token
        raise WrongType(field.keys, "expected a list, found a string", "write the command as [curl, -fsS, URL]")
    return hooks.parse_command(field)
