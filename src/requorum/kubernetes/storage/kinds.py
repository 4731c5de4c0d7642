"""The built-in kinds that the API server stores, and the key path of each."""

from dataclasses import dataclass


@dataclass(frozen=True)
class Kind:
    """A built-in kind. ``group`` is empty for the core group."""

    group: str
    resource: str
    kind: str
    namespaced: bool
    short_names: tuple[str, ...]


# Each word is a kind, followed by its short names.
_NAMESPACED = {
    "": "ConfigMap,cm Endpoints,ep Event,ev LimitRange,limits PersistentVolumeClaim,pvc Pod,po PodTemplate "
    "ReplicationController,rc ResourceQuota,quota Secret Service,svc ServiceAccount,sa",
    "apps": "ControllerRevision DaemonSet,ds Deployment,deploy ReplicaSet,rs StatefulSet,sts",
    "autoscaling": "HorizontalPodAutoscaler,hpa",
    "batch": "CronJob,cj Job",
    "certificates.k8s.io": "PodCertificateRequest",
    "coordination.k8s.io": "Lease LeaseCandidate",
    "discovery.k8s.io": "EndpointSlice",
    "lifecycle.k8s.io": "Eviction EvictionRequest",
    "networking.k8s.io": "Ingress,ing NetworkPolicy,netpol",
    "policy": "PodDisruptionBudget,pdb",
    "rbac.authorization.k8s.io": "Role RoleBinding",
    "resource.k8s.io": "ResourceClaim ResourceClaimTemplate",
    "scheduling.k8s.io": "CompositePodGroup PodGroup Workload",
    "storage.k8s.io": "CSIStorageCapacity",
}
_CLUSTER_SCOPED = {
    "": "Namespace,ns Node,no PersistentVolume,pv",
    "admissionregistration.k8s.io": "MutatingAdmissionPolicy MutatingAdmissionPolicyBinding MutatingWebhookConfiguration "
    "ValidatingAdmissionPolicy ValidatingAdmissionPolicyBinding ValidatingWebhookConfiguration",
    "apiextensions.k8s.io": "CustomResourceDefinition,crd,crds",
    "apiregistration.k8s.io": "APIService",
    "certificates.k8s.io": "CertificateSigningRequest,csr ClusterTrustBundle",
    "flowcontrol.apiserver.k8s.io": "FlowSchema PriorityLevelConfiguration",
    "internal.apiserver.k8s.io": "StorageVersion",
    "networking.k8s.io": "IngressClass IPAddress,ip ServiceCIDR",
    "node.k8s.io": "RuntimeClass",
    "policy": "PodSecurityPolicy,psp",
    "rbac.authorization.k8s.io": "ClusterRole ClusterRoleBinding",
    "resource.k8s.io": "DeviceClass DeviceTaintRule ResourcePoolStatusRequest ResourceSlice",
    "scheduling.k8s.io": "PriorityClass,pc",
    "storage.k8s.io": "CSIDriver CSINode StorageClass,sc VolumeAttachment VolumeAttributesClass,vac",
    "storagemigration.k8s.io": "StorageVersionMigration",
}
_IRREGULAR_PATHS = {
    "APIService": "apiregistration.k8s.io/apiservices",
    "CustomResourceDefinition": "apiextensions.k8s.io/customresourcedefinitions",
    "Endpoints": "services/endpoints",
    "Ingress": "ingress",
    "Node": "minions",
    "PodSecurityPolicy": "podsecuritypolicy",
    "ReplicationController": "controllers",
    "Service": "services/specs",
}


def plural(kind: str) -> str:
    """Return the conventional plural of a kind, such as ``NetworkPolicies``."""
    if kind.endswith(("ss", "us", "x", "ch", "sh")):
        return f"{kind}es"
    if kind.endswith("y") and kind[-2:-1] not in "aeou":
        return f"{kind[:-1]}ies"
    return kind if kind.endswith("s") or "." in kind else f"{kind}s"


def path_of(kind: Kind) -> str:
    """Return the part of a key between the prefix and the namespace or name."""
    return _IRREGULAR_PATHS.get(kind.kind, kind.resource)


BUILT_IN = {
    (group, kind): Kind(group, plural(kind).lower(), kind, table is _NAMESPACED, tuple(short_names))
    for table in (_NAMESPACED, _CLUSTER_SCOPED)
    for group, words in table.items()
    for kind, *short_names in (word.split(",") for word in words.split())
}
"""The built-in kinds, by group and kind."""
BY_PATH = {path_of(kind): kind for kind in BUILT_IN.values()}
"""The built-in kinds, by key path."""
