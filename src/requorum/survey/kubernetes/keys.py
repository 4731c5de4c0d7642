"""Name the Kubernetes object that an etcd key holds, from a table of the built-in kinds. No schema is loaded.

A key is ``PREFIX/PATH/[NAMESPACE/]NAME``. The path of a custom resource is ``GROUP/PLURAL``.
"""

import re
from collections.abc import Iterable
from dataclasses import dataclass, field

import msgspec

from requorum.base.serialization import decoding

PROTOBUF = b"k8s\0"
ENCRYPTED = b"k8s:enc:"
CBOR = b"\xd9\xd9\xf7"
_USUAL_PREFIXES = ("registry", "kubernetes.io", "openshift.io")
_INTERNAL_PATHS = ("masterleases", "peerserverleases", "ranges")
"""The API server's own records. They are encoded like objects, but the API does not serve them."""
_TYPE_META = re.compile(rb"k8s\0\n[\x80-\xff]?[\0-\x7f]\n.([\w./-]+)\x12(.)", re.DOTALL)
_VERSION = re.compile(r"v\d+((alpha|beta)\d+)?(\.|$)")


@dataclass(frozen=True, order=True)
class ObjectName:
    """The identity of an object. ``group`` is empty for the core group, and ``namespace`` for a cluster-scoped object.

    A key does not contain the kind of a custom resource. Without a readable value, ``kind`` is ``PLURAL.GROUP``.
    """

    group: str
    resource: str
    kind: str = field(compare=False)
    namespace: str
    name: str

    @property
    def title(self) -> str:
        """The name for display, such as ``Deployment shop/web``."""
        return f"{self.kind} {self.namespace}/{self.name}" if self.namespace else f"{self.kind} {self.name}"

    def matches(self, kind: str, aliases: Iterable[str] = ()) -> bool:
        """Return whether a kind as kubectl accepts it, such as ``deploy`` or ``deployments.v1.apps``, is this one.

        ``aliases`` are more names, such as the short names in a custom resource's definition.
        """
        word, _, group = kind.lower().partition(".")
        built_in = BUILT_IN.get((self.group, self.kind))
        names = {self.resource, self.kind.lower(), *aliases, *(built_in.short_names if built_in else ())}
        if word not in names and plural(word) != self.resource:
            return False
        if version := _VERSION.match(group):
            group = group[version.end() :]
        groups = [self.group or "core", *(["events.k8s.io"] if built_in and self.kind == "Event" else [])]
        return not group or any(f"{known}.".startswith(f"{group}.") for known in groups)


class _TypeMeta(msgspec.Struct, rename="camel"):
    api_version: str
    kind: str


def type_of(value: bytes) -> tuple[str, str] | None:
    """Return the apiVersion and kind that a protobuf or JSON value declares, or None."""
    if match := _TYPE_META.match(value):
        return match[1].decode(), value[match.end() : match.end() + match[2][0]].decode(errors="replace")
    if not value.startswith(b"{"):
        return None
    try:
        meta = decoding.from_json(value, _TypeMeta)
    except decoding.ERRORS:
        return None
    return meta.api_version, meta.kind


def parse(key: bytes, value: bytes = b"") -> ObjectName | None:
    """Return the name of the object at ``key``, or None for a plain key.

    Pass any value that the key has had, even for a deletion. It supplies the kind of a custom resource. Under an
    unusual ``--etcd-prefix``, it is also the only proof that the key belongs to Kubernetes.
    """
    try:
        root, *parts = key.decode().split("/")
    except UnicodeDecodeError:
        return None
    if root or len(parts) < 2 or not all(parts):
        return None
    if parts[0] in _USUAL_PREFIXES and (name := _built_in(parts[1:])):
        return name
    declared = type_of(value)
    proven = declared or value.startswith((PROTOBUF, ENCRYPTED))
    after_usual = [parts[index + 1 :] for index, part in enumerate(parts) if part in _USUAL_PREFIXES]
    # The whole key comes last, because an empty prefix is rarer than one that looks like an API group.
    guesses = [*(parts[1:][-length:] for length in (4, 3, 2)), parts]
    tails = after_usual + guesses if proven else after_usual
    for tail in tails:
        if len(tail) == 2 and tail[0] in _INTERNAL_PATHS:
            return None
        if tail and tail[0] in _USUAL_PREFIXES:
            continue
        name = _built_in(tail)
        if name and (not declared or declared[1] == name.kind):
            return name
        if name := _other(tail, declared):
            return name
    return None


def prefix_of(key: bytes, name: ObjectName) -> bytes:
    """Return the ``--etcd-prefix`` in the key of a built-in object, with a final slash."""
    path = path_of(BUILT_IN[name.group, name.kind])
    return key.removesuffix("/".join(filter(None, (path, name.namespace, name.name))).encode())


def parse_under(key: bytes, prefixes: Iterable[bytes]) -> ObjectName | None:
    """Name an object from its key alone, given the prefixes that other objects have."""
    names = (parse(b"/registry/" + key.removeprefix(prefix)) for prefix in prefixes if key.startswith(prefix))
    return next(filter(None, names), None)


def is_heartbeat(key: bytes) -> bool:
    """Return whether a plain key is one that the API server rewrites on a timer."""
    parent = key.rpartition(b"/")[0].rpartition(b"/")[2]
    return key == b"compact_rev_key" or parent in (b"masterleases", b"peerserverleases")


def _built_in(parts: list[str]) -> ObjectName | None:
    for length in (1, 2):
        kind = BY_PATH.get("/".join(parts[:length]))
        if kind and len(parts) == length + kind.namespaced + 1:
            return ObjectName(kind.group, kind.resource, kind.kind, parts[-2] if kind.namespaced else "", parts[-1])
    return None


def _other(parts: list[str], declared: tuple[str, str] | None) -> ObjectName | None:
    """Name a custom resource, or a kind that only a newer or extended API server has."""
    group, kind = (declared[0].rpartition("/")[0], declared[1]) if declared else ("", "")
    if len(parts) in (3, 4) and "." in parts[0] and (not declared or group == parts[0]):
        return ObjectName(parts[0], parts[1], kind or f"{parts[1]}.{parts[0]}", "".join(parts[2:-1]), parts[-1])
    if len(parts) in (2, 3) and kind and parts[0] == plural(kind).lower():
        return ObjectName(group, parts[0], kind, "".join(parts[1:-1]), parts[-1])
    return None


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
