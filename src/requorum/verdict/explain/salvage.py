"""Describe what a salvaged db lacks."""

import re
from collections.abc import Iterator, Sequence

from requorum.base.messages.phrases import format_count
from requorum.base.messages.reasons import Reason
from requorum.survey.evidence import source_ids
from requorum.survey.evidence.salvage import SalvageSummary

_MAX_LISTED = 20
KEY_LIST = re.compile(r"(\d keys? may be [a-z, ]+: |; they may have changed ).*", re.DOTALL)
"""Matches a message from where a warning starts to name keys. Evidence archives remove that part."""


def warnings(salvage: SalvageSummary | None) -> Iterator[Reason]:
    """Yield a warning for each thing that a salvage may lack. A complete salvage has none."""
    if salvage is None:
        return
    if salvage.gaps:
        spans = [str(first) if first == last else f"{first} to {last}" for first, last in salvage.gaps]
        text = (
            f"records may be lost at revisions {_list(spans, len(spans))}; a key that lost all its records is missing"
        )
        yield Reason(code="salvage-records-lost", subject="revisions", text=text)
    for subject, keys, problem in (
        ("missing", salvage.missing, "missing"),
        ("stale", salvage.stale, "out of date, or back after a deletion"),
        ("unverified", salvage.unverified, "altered"),
        ("recounted", salvage.recounted, "correct except for the version and creation revision"),
    ):
        if keys.count:
            yield Reason(
                code="salvage-values-unverified" if subject == "unverified" else "salvage-records-lost",
                subject=subject,
                text=f"{format_count(keys.count, 'key')} may be {problem}: {_list(keys.names, keys.count)}",
            )
    if salvage.bad_checksum:
        yield Reason(code="salvage-values-unverified", text="the file's checksum is wrong, so any value may be altered")
    if salvage.end_unknown:
        yield Reason(code="salvage-end-unknown", text="the db's newest writes may be lost")
    if salvage.omitted_entries:
        text = (
            f"{salvage.omitted_entries} of the WAL's entries are not replayed, including any that change users or roles; "
            "they may not be the cluster's, or may act differently on the salvaged db than they did in the cluster"
        )
        if salvage.omitted.count:
            text += f"; they may have changed {_list(salvage.omitted.names, salvage.omitted.count)}"
            text += "; `requorum salvage DIR -o FILE --apply-uncertain` includes writes that depend only on lost keys"
        yield Reason(code="salvage-entries-omitted", text=text)
    for name in salvage.buckets:
        text = f"the {name} bucket may be incomplete or out of date"
        if name == "lease" and salvage.lost_leases:
            text += f"; the keys of {format_count(salvage.lost_leases, 'lost lease')} no longer expire"
        yield Reason(code="salvage-bucket-incomplete", subject=name, text=text)
    if salvage.auth_disabled:
        text = (
            "authentication was on, and this source turns it OFF; keep clients away until you have added the user "
            "root, checked the other users and run `etcdctl auth enable`"
        )
        yield Reason(code="salvage-auth-uncertain", subject="disabled", text=text)
    elif salvage.auth_enabled is None:
        text = (
            "authentication is OFF in the salvaged db, but may have been on; if it was, keep clients away until you "
            "have checked the users and roles and run `etcdctl auth enable`"
        )
        yield Reason(code="salvage-auth-uncertain", subject="setting", text=text)
    elif salvage.root_user_lost:
        text = (
            "authentication is on, but the user root is lost, so you may be locked out; supply a backup that has the "
            f"user, or choose the source whose ID ends in '{source_ids.WITHOUT_AUTH.strip()}'"
        )
        yield Reason(code="salvage-auth-uncertain", subject="root", text=text)
    elif salvage.users_uncertain:
        text = "users, passwords or roles may be missing or out of date; check them after the recovery"
        yield Reason(code="salvage-auth-uncertain", subject="users", text=text)


def _list(items: Sequence[str], count: int) -> str:
    return ", ".join(items[:_MAX_LISTED]) + (f" and {count - _MAX_LISTED} more" if count > _MAX_LISTED else "")
