"""Find a kubectl that connects to the Kubernetes cluster backed by this etcd, and not to some other cluster."""

import base64
from collections.abc import Sequence

from requorum.errors import RequorumError
from requorum.hosts.connection import Connection
from requorum.kubernetes.aftercare import REGISTRY
from requorum.kubernetes.kubectl import ADMIN_KUBECONFIG, Kubectl, candidates
from requorum.kubernetes.objects import Object
from requorum.proof import prove
from requorum.survey.member.endpoint import Endpoint

SYSTEM_NAMESPACE = "kube-system"
ENCRYPTED_PREFIX = b"k8s:enc:"


def kubectl_for(member: Endpoint, kubeconfig: str, hosts: Sequence[Connection]) -> Kubectl | None:
    """Return the first kubectl that sees the same kube-system namespace as the one stored in etcd.

    The namespace is matched by UID, or by revision if it is encrypted at rest. Return None if etcd has no Kubernetes
    data. Raises RequorumError if no kubectl matches.
    """
    try:
        pairs = prove.etcdctl_json(member, ["get", f"{REGISTRY}namespaces/{SYSTEM_NAMESPACE}"]).get("kvs")
        if not pairs:
            return None
        stored, revision = base64.b64decode(pairs[0]["value"]), str(pairs[0]["mod_revision"])
    except (AttributeError, LookupError, TypeError, ValueError) as err:
        raise RequorumError(f"{member.name}: cannot parse etcd's response: {err!r}") from err
    faults = []
    for kubectl in candidates(kubeconfig, hosts):
        try:
            metadata = kubectl.get(Object, "namespace", SYSTEM_NAMESPACE, seconds=prove.CALL_SECONDS).metadata
        except RequorumError as err:
            faults.append(err.message)
            continue
        if (
            metadata.resource_version == revision
            if stored.startswith(ENCRYPTED_PREFIX)
            else metadata.uid and metadata.uid.encode() in stored
        ):
            return kubectl
        faults.append(f"{kubectl} connects to a different cluster")
    raise RequorumError(
        f"cannot query Kubernetes: {faults[0] if faults else f'no host has {ADMIN_KUBECONFIG}, and this machine has no kubectl'}",
        hint="use `--kubeconfig FILE` to supply a kubeconfig for this cluster that works with kubectl on this machine",
    )
