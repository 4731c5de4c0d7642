"""Keep the salvaged dbs of this process, for as long as unpacked backups are kept."""

from pathlib import Path

from requorum.errors import RequorumError
from requorum.evidence.salvage import SalvageSummary
from requorum.survey.member import copies
from requorum.survey.unpacking import scope, workspace

_PATHS: dict[str, str] = {}


def copies_note() -> str:
    """Return the notice that says where a salvage copies the cluster's data."""
    return (
        f"To salvage a damaged db, requorum copies the dbs and WALs to {workspace.directory()} (mode 0700) on this "
        "machine. The copies contain every Secret, and are deleted when the command ends."
    )


def keep(path: Path, sha256: str) -> str:
    """Move a salvaged db to a private file, and return that file's path. Raises CannotUnpack or OSError."""
    if sha256 not in _PATHS:
        work = workspace.Workspace()
        scope.at_end(work.close)
        with path.open("rb") as file:
            _PATHS[sha256] = copies.path_of(work.store(workspace.blocks_of(file), any_content=True))
        scope.at_end(lambda: _PATHS.pop(sha256))
    path.unlink()
    return _PATHS[sha256]


def path_of(salvage: SalvageSummary) -> str:
    """Return the file that a survey in this process salvaged. Raises RequorumError if there is none."""
    if salvage.sha256 not in _PATHS:
        raise RequorumError("the salvaged db is no longer on this machine")
    return _PATHS[salvage.sha256]
