"""Where power-off certificates are kept: beside each member's data, and on the operator's machine."""

import contextlib
from dataclasses import replace
from pathlib import Path

import msgspec

from requorum import decoding
from requorum.errors import RequorumError, Unreachable
from requorum.evidence.model import DiskLayout, MemberConfig, MemberEvidence, Unknown
from requorum.evidence.shutdown_record import PowerOff
from requorum.hosts.connection import Connection, LocalConnection
from requorum.hosts.system import files
from requorum.state import key_of, state_folder
from requorum.survey.readers import causes

NAME = "power-off.json"


def _copies(host: Connection, place: DiskLayout, config: MemberConfig) -> list[tuple[Connection, Path]]:
    """The operator's copy is found by the member's configuration: a disk that was swapped tells another cluster id."""
    here = state_folder() / "power-off" / f"{key_of(config.name, config.data_dir, *config.peer_urls)}.json"
    return [(host, Path(place.work) / NAME), (LocalConnection(), here)]


def with_certificates(host: Connection, member: MemberEvidence) -> MemberEvidence:
    """A member with the certificate that its host keeps, and the one that this machine keeps of it."""
    if member.layout is None or member.known_config is None:
        return member
    there, here = (_read(*copy) for copy in _copies(host, member.layout, member.known_config))
    return replace(member, power_off=there, power_off_here=here)


def _read(host: Connection, path: Path) -> PowerOff | Unknown:
    try:
        return decoding.from_json(host.call(files.read_file, path), PowerOff)
    except (FileNotFoundError, NotADirectoryError):
        return Unknown(code="absent", unknown="")
    except Unreachable:
        raise
    except (RequorumError, OSError) as err:
        return Unknown(code=causes.code_of(err), unknown=f"{path} cannot be read: {err}")
    except (ValueError, RecursionError, msgspec.DecodeError) as err:
        return Unknown(code="invalid", unknown=f"{path} cannot be read: {err}")


def write(host: Connection, path: Path, certificate: PowerOff) -> None:
    """One copy, durable; raises OSError."""
    host.call(files.make_dir, path.parent)
    host.call(files.write_durably, path, msgspec.json.format(msgspec.json.encode(certificate), indent=1) + b"\n")


def keep(host: Connection, place: DiskLayout, config: MemberConfig, certificate: PowerOff) -> None:
    """Both copies of a member; raises OSError."""
    for copy in _copies(host, place, config):
        write(*copy, certificate)


def close(host: Connection, place: DiskLayout, config: MemberConfig, run: str, *, again: bool = False) -> None:
    """Write into a member's copies that a run has brought the cluster back; ``again``: also where another has said so. One
    that stays open only makes later claims weaker."""
    for copy in _copies(host, place, config):
        if isinstance(certificate := _read(*copy), PowerOff) and (again or not certificate.closed_by):
            with contextlib.suppress(OSError):
                write(*copy, replace(certificate, closed_by=run))


def reopen(host: Connection, place: DiskLayout, config: MemberConfig, run: str) -> None:
    """Undo :func:`close`: the run was rolled back, so the disks are those again that the certificate is about."""
    for copy in _copies(host, place, config):
        if isinstance(certificate := _read(*copy), PowerOff) and certificate.closed_by == run:
            with contextlib.suppress(OSError):  # a rollback must end on a full disk, too
                write(*copy, replace(certificate, closed_by=""))
