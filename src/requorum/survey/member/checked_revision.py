"""Remember on this machine the revision that ``requorum check`` last saw on a member.

It outlives the member's disk, and so shows that a cluster which came back empty had data. It proves nothing about a
cluster that has writes, because a restore may have lowered the revision on purpose.
"""

import contextlib
from pathlib import Path

from requorum.base.runtime.state import file_key, replace_file, state_directory
from requorum.hosts.system import files
from requorum.survey.evidence.model import MemberConfig, MemberEvidence


def _path(config: MemberConfig) -> Path:
    """Return the file of a member. Its name does not depend on the cluster ID, which a new bootstrap may change."""
    return state_directory() / "revisions" / file_key(config.name, config.data_dir, *config.peer_urls)


def save(member: MemberEvidence) -> None:
    """Record a running member's revision, unless the member is empty. Errors are ignored."""
    if member.known_config is None or member.known_live is None or member.known_live.revision <= 1:
        return
    with contextlib.suppress(OSError, RuntimeError):
        path = _path(member.known_config)
        files.make_dir(path.parent)
        replace_file(path, f"{member.known_live.revision}\n".encode())


def read(config: MemberConfig) -> int:
    """Return the recorded revision, or 0 if there is no readable record."""
    try:
        return int(files.read_file(_path(config)))
    except (OSError, RuntimeError, ValueError):
        return 0
