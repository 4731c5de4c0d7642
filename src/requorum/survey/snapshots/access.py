"""Give access to the db and the WAL of a backup."""

from requorum.errors import RequorumError
from requorum.evidence.model import SnapshotEvidence
from requorum.hosts.connection import Connection
from requorum.survey.readers import causes, data_dir


def read(connection: Connection, path: str, host: str, *, in_full: bool) -> SnapshotEvidence:
    """Read the backup at ``path``. A failure is reported in the result, not raised."""
    try:
        return reader(connection, path).call(data_dir.read_snapshot, path, host, in_full=in_full)
    except (RequorumError, OSError) as err:
        return SnapshotEvidence(path=path, host=host, db=causes.unknown_of(err))


def reader(connection: Connection, path: str) -> Connection:
    """Return a connection on which the survey's readers can open ``path``, a backup's db or WAL directory."""
    return connection
