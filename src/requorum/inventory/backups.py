"""The inventory's ``backups`` settings."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreSettings:
    """A store's location and options. Credentials are never part of them.

    ``url`` is an absolute directory, ``[USER@]HOST:/PATH`` or ``s3://BUCKET/PREFIX``. The other fields apply to S3:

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


@dataclass(frozen=True, slots=True, kw_only=True)
class Retention:
    """The backups to keep. ``within`` is in seconds, and the other fields are counts. Zero turns a rule off."""

    last: int = 0
    daily: int = 0
    weekly: int = 0
    monthly: int = 0
    within: float = 0.0


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupSettings:
    """Where, when and how to back up a cluster.

    - ``name``: the main cluster's directory in each store. The default is the cluster's name.
    - ``every``: the seconds between scheduled backups, or 0 if there is no schedule.
    - ``recipients``: the age or ssh public keys to encrypt to.
    - ``include_secrets``: whether to include certificates and the EncryptionConfiguration.
    - ``heartbeat``: the command to run after each successful backup.
    - ``problem``: why the settings are invalid. It stops the backup commands, but never a recovery.
    """

    name: str = ""
    stores: tuple[StoreSettings, ...] = ()
    every: float = 0.0
    keep: Retention | None = None
    recipients: tuple[str, ...] = ()
    include_secrets: bool = False
    heartbeat: tuple[str, ...] = ()
    problem: str = ""
