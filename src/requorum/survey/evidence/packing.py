"""The record of how a backup was unpacked.

Runs on the hosts too: Python 3.8, standard library only.
"""

from __future__ import annotations

from dataclasses import dataclass

from requorum.survey.evidence.codes import UnknownCode


@dataclass(frozen=True, slots=True, kw_only=True)
class Packing:
    """How a backup was unpacked or repaired on the operator's machine.

    - ``layers``: the formats that were removed, outermost first.
    - ``url``: where a stored backup was downloaded from.
    - ``cluster_id``, ``request_id``: the hexadecimal IDs in a stored backup's manifest.
    - ``timeline``: the timeline that a stored backup's writer found the cluster to be on, if it compared them.
    - ``taken``: a stored backup's Unix time, by its writer's clock or its store's, whichever is earlier.
    - ``unsigned``: whether signers are configured, and none of them vouches for the stored backup.
    - ``entry``: the name of the db in its archive, if any.
    - ``repairs``: the steps that undid a change in transfer. A checksum confirmed their result.
    - ``others``: the path and entry name of each further db or WAL in the archive.
    - ``skipped``: the entries that may be backups but could not be opened, each with the reason.
    - ``skipped_codes``: the distinct codes of those reasons.

    Only the first db of an archive has the last three.
    """

    layers: tuple[str, ...] = ()
    url: str = ""
    cluster_id: str = ""
    request_id: str = ""
    taken: int = 0
    entry: str = ""
    repairs: tuple[str, ...] = ()
    others: tuple[tuple[str, str], ...] = ()
    skipped: tuple[str, ...] = ()
    skipped_codes: tuple[UnknownCode, ...] = ()
    unsigned: bool = False
    timeline: str = ""
