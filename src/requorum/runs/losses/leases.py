"""Read the leased keys of a recovery source, and compare them with those of the cluster's latest data."""

import contextlib
from collections.abc import Sequence

from requorum.base.errors import RequorumError
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.protowire import WireError
from requorum.plans.losses import LeasedKey, LeasedKeys
from requorum.runs.losses import source_states
from requorum.runs.losses.reading import MAX_OBJECTS, printable
from requorum.survey.compare import merge
from requorum.survey.datafiles.files import DataFiles
from requorum.survey.evidence.model import Survey
from requorum.survey.readers import leased_keys
from requorum.survey.readers.leased_keys import Held
from requorum.survey.readers.source_state import State
from requorum.verdict.model import Source

_ERRORS = (RequorumError, EtcdFileError, WireError, OSError)
_WORST_FIRST = ("changes-holder", "returns", "unknown")


def of_source(source: Source, survey: Survey, files: DataFiles, *, cut: bool = False) -> tuple[Held, ...] | None:
    """Return a source's leased keys, or None if they cannot be read. With ``cut``, stop at the source's revision."""
    try:
        return source_states.read(source, survey, files, leased_keys.read, _replay_here, cut=cut)
    except _ERRORS:
        return None


def _replay_here(state: State, entries: merge.Refetched) -> tuple[Held, ...]:
    if not entries.slices:
        return leased_keys.read(state)
    from requorum.survey.datafiles import native  # slow to import

    with contextlib.closing(entries.batches("look for leased keys")) as batches:
        puts = (put for batch in batches for put in native.leased_puts(batch))
        return leased_keys.replay(state, entries, puts, entries.required_keys)


def of_live_cluster(survey: Survey, files: DataFiles, revision: int) -> tuple[Held, ...] | None:
    """Return the leased keys that the cluster served at ``revision``, or None if no member's db shows them."""
    for member in survey.members:
        db = member.sound_db
        if db and member.known_live and member.known_live.leader and files.host(member.host).has_python:
            try:
                return files.host(member.host).call(leased_keys.read, State(db=db.path, live=True, revision=revision))
            except _ERRORS:
                continue
    return None


def compare(kept: Sequence[Held], latest: Sequence[Held] | None) -> LeasedKeys:
    """Return the keys in ``kept`` that do not have the same holder in ``latest``, which is None if it is unknown."""
    current = {item.key: item for item in latest or ()}
    keys = []
    for item in kept:
        name, now = printable(item.key), current.get(item.key)
        if latest is None or not item.created or (now and not now.created):
            keys.append(LeasedKey(key=name, change="unknown"))
        elif now is None:
            keys.append(LeasedKey(key=name, change="returns"))
        elif now != item:
            keys.append(LeasedKey(key=name, change="changes-holder"))
    keys.sort(key=lambda key: (_WORST_FIRST.index(key.change), key.key))
    return LeasedKeys(total=len(kept), affected=len(keys), keys=tuple(keys[:MAX_OBJECTS]))
