"""List and read the WAL files of a running member. Its host needs only a shell."""

from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.etcd.wal import following
from requorum.etcd.wal.following import Lacking
from requorum.etcd.wal.waldir import SEGMENT_NAME
from requorum.features.backups.commands.members import Member
from requorum.hosts.system import commands, files


def segments(member: Member) -> list[str]:
    """List a member's WAL. Raises RequorumError if it cannot be read."""
    directory = Path(member.client.config.wal_dir)
    hint = "the archiver must be able to read the member's data dir"
    try:
        names = [*filter(SEGMENT_NAME.match, member.client.host.call(files.list_dir, directory))]
    except (commands.ProgramError, OSError) as err:
        raise RequorumError(f"{member.name}: cannot list {directory}: {err}", hint=hint) from err
    if not names:
        raise RequorumError(f"{member.name}: {directory} has no WAL files", hint=hint)
    return names


def reader(member: Member) -> following.ReadRange:
    """Return a function that reads the files. It raises Lacking or RequorumError."""

    def read(name: str, offset: int, size: int) -> bytes:
        path = Path(member.client.config.wal_dir, name)
        try:
            return member.client.host.call(files.read_range, path, offset, size)
        except FileNotFoundError:
            raise Lacking(f"no longer has {name}") from None
        except OSError as err:
            raise RequorumError(f"{member.name}: cannot read {path}: {err.strerror or err}") from err

    return read
