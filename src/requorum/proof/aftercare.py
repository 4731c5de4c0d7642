"""Inspect the Kubernetes data in etcd before the pods restart. See :mod:`requorum.kubernetes.aftercare`."""

import base64
from functools import partial
from typing import Any

from requorum.hosts.parallel import parallel_map
from requorum.hosts.system import commands
from requorum.kubernetes.aftercare import MASTER_LEASES, REGISTRY, WEBHOOKS, master_lease_note, webhook_notes
from requorum.survey.member.endpoint import Denied, Endpoint


def kubernetes_notes(member: Endpoint) -> tuple[str, ...]:
    """Return notes on webhooks and stale API server leases that could hinder the restart of Kubernetes."""
    try:
        masters, *webhooks = parallel_map(
            partial(_get_prefix, member), [MASTER_LEASES, *(f"{REGISTRY}{kind}/" for kind in WEBHOOKS)]
        )
        leases = _lease_ids(member) if masters else set()
    except (commands.ProgramError, Denied, KeyError, TypeError, ValueError) as err:
        return (f"could not check for Kubernetes webhooks and stale API server leases: {err}",)
    notes = [note for pairs in webhooks for key, kv in pairs for note in webhook_notes(key, _value(kv))]
    notes += [master_lease_note(key, member.flags) for key, kv in masters if int(kv.get("lease", 0)) not in leases]
    return tuple(notes)


def _get_prefix(member: Endpoint, prefix: str) -> list[tuple[str, dict[str, Any]]]:
    response = member.json(["get", prefix, "--prefix"])
    return [(base64.b64decode(pair["key"]).decode(errors="replace"), pair) for pair in response.get("kvs") or []]


def _value(kv: dict[str, Any]) -> bytes:
    return base64.b64decode(kv.get("value", ""))


def _lease_ids(member: Endpoint) -> set[int]:
    response = member.json(["lease", "list"])
    return {int(lease["id"]) for lease in response.get("leases") or []}
