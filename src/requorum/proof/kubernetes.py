"""Which kubectl speaks to the Kubernetes that this etcd holds. An operator's default context may be any other cluster's."""

import base64
from collections.abc import Sequence

from requorum.errors import RequorumError
from requorum.hosts.connection import Connection
from requorum.kubernetes.aftercare import REGISTRY
from requorum.kubernetes.kubectl import ADMIN, Kubectl, candidates
from requorum.kubernetes.objects import Object
from requorum.proof import prove
from requorum.proof.prove import Asked

SYSTEM = "kube-system"
ENCRYPTED = b"k8s:enc:"


def kubectl_for(member: Asked, kubeconfig: str, hosts: Sequence[Connection]) -> Kubectl | None:
    """The first whose namespace kube-system is the one in etcd: by its uid, or by its revision where it is stored encrypted.

    None where etcd holds no Kubernetes; raises RequorumError where none works.
    """
    try:
        pairs = prove.ask(member, ["get", f"{REGISTRY}namespaces/{SYSTEM}"]).get("kvs")
        if not pairs:
            return None
        stored, revision = base64.b64decode(pairs[0]["value"]), str(pairs[0]["mod_revision"])
    except (AttributeError, LookupError, TypeError, ValueError) as err:
        raise RequorumError(f"{member.name}: its answer cannot be read: {err!r}") from err
    faults = []
    for kubectl in candidates(kubeconfig, hosts):
        try:
            seen = kubectl.get(Object, "namespace", SYSTEM, seconds=prove.CALL_SECONDS).metadata
        except RequorumError as err:
            faults.append(err.message)
            continue
        if (
            seen.resource_version == revision
            if stored.startswith(ENCRYPTED)
            else seen.uid and seen.uid.encode() in stored
        ):
            return kubectl
        faults.append(f"{kubectl} speaks to another cluster")
    raise RequorumError(
        f"Kubernetes cannot be asked: {faults[0] if faults else f'no host has {ADMIN}, and this machine has no kubectl'}",
        hint="name a kubeconfig of this cluster that works with the kubectl on this machine: --kubeconfig FILE",
    )
