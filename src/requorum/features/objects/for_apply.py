"""Turn stored objects into a list that ``kubectl apply`` accepts.

CRDs are converted from their stored v1beta1 form to v1. Another built-in object in an alpha or beta version gets the
version that its clients used, or else v1, if its fields fit. Every alpha or beta result gets a note.
"""

import copy
import json
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass
from typing import Literal

from requorum.survey.kubernetes import decoding
from requorum.survey.kubernetes.fields import Object, built_in_kind, entries, group_of, mapping, take, text

NoteCode = Literal[
    "owned",
    "orphaned",
    "generated",
    "finished",
    "owner-removed",
    "node-port-removed",
    "token-removed",
    "needs-volume",
    "needs-definition",
    "prerelease-version",
    "too-large",
]

MAX_ANNOTATION_BYTES = 256 * 1024 - 100
"""The API server's limit on all annotations, less the name of the one that kubectl adds."""
_ORDER = (
    *("Namespace", "CustomResourceDefinition", "PriorityClass", "RuntimeClass", "StorageClass", "IngressClass"),
    *("ServiceCIDR", "NetworkPolicy", "LimitRange", "ServiceAccount", "Secret", "ConfigMap"),
    *(
        "PersistentVolume",
        "PersistentVolumeClaim",
        "ClusterRole",
        "Role",
        "ClusterRoleBinding",
        "RoleBinding",
        "Service",
    ),
    "other built-in kinds",
    "",  # custom resources
    # Until their controllers or servers are ready, these would reject the objects after them.
    *("ResourceQuota", "APIService", "MutatingAdmissionPolicyBinding", "ValidatingAdmissionPolicyBinding"),
    *("MutatingWebhookConfiguration", "ValidatingWebhookConfiguration"),
)
_DISPOSABLE = ("Pod", "ReplicaSet", "ControllerRevision", "Job", "EndpointSlice", "ResourceClaim")
"""The kinds that a controller makes from its own spec. Others, such as Secrets and claims, may hold unique data."""


_METADATA = (
    *("uid", "resourceVersion", "generation", "selfLink", "managedFields"),
    *("creationTimestamp", "deletionTimestamp", "deletionGracePeriodSeconds"),
)
_ANNOTATIONS = (
    "kubectl.kubernetes.io/last-applied-configuration",
    "deployment.kubernetes.io/revision",
    "deprecated.daemonset.template.generation",
    "autoscaling.alpha.kubernetes.io/conditions",
    "autoscaling.alpha.kubernetes.io/current-metrics",
    "batch.kubernetes.io/job-tracking",
    "endpoints.kubernetes.io/last-change-trigger-time",
    "pv.kubernetes.io/bind-completed",
    "pv.kubernetes.io/bound-by-controller",
    "volume.kubernetes.io/selected-node",
)
_FINALIZERS = (
    "foregroundDeletion",
    "orphan",
    "batch.kubernetes.io/job-tracking",
    "customresourcecleanup.apiextensions.k8s.io",
)
_JOB_LABELS = ("controller-uid", "batch.kubernetes.io/controller-uid")
_ACCOUNT_UID = "kubernetes.io/service-account.uid"


@dataclass(frozen=True)
class Note:
    """Why the object named ``title`` was left out, or what to know before applying it."""

    title: str
    code: NoteCode
    text: str


@dataclass(frozen=True)
class Prepared:
    """The objects to apply, in order. Secret values are not hidden yet."""

    objects: tuple[Object, ...]
    left_out: tuple[Note, ...] = ()
    notes: tuple[Note, ...] = ()


def prepare(
    objects: Iterable[Object],
    *,
    live_uids: Collection[str] = (),
    known_uids: Collection[str] = (),
    keep_all: bool = False,
) -> Prepared:
    """Strip and order decoded objects, without modifying them. With ``keep_all``, none is left out.

    References to the owners in ``live_uids`` stay. Pass only UIDs that exist in the running cluster, never those of a
    backup: the garbage collector deletes an object whose owners are gone. Those of a backup go in ``known_uids``.
    """
    ordered = sorted(objects, key=_rank)
    included = {text(obj, "metadata", "uid") for obj in ordered}
    live = set(live_uids) - included  # an owner that is applied too may get a new UID
    available = included | live | set(known_uids)
    types = {(group_of(obj), text(obj, "kind")) for obj in ordered}
    kept, left_out, notes = [], [], []
    for original in ordered:
        title = title_of(original)
        if not keep_all and (reason := _reason_to_leave_out(original, available)):
            left_out.append(Note(title, *reason))
            continue
        obj, served = decoding.in_served_version(strip(original, live), original)
        if not served:
            advice = f"it is stored as {original['apiVersion']}; check that the cluster serves {obj['apiVersion']}"
            if not decoding.is_stable(obj["apiVersion"]):
                advice += ", because Kubernetes removes alpha and beta versions; if not, try `v1` in its place"
            notes.append(Note(title, "prerelease-version", advice))
        notes += [Note(title, *caveat) for caveat in _caveats(original, obj, types)]
        kept.append(obj)
    return Prepared(tuple(kept), tuple(left_out), tuple(notes))


def title_of(obj: Object) -> str:
    """Return an object's name for display."""
    path = f"{text(obj, 'metadata', 'namespace')}/{text(obj, 'metadata', 'name')}"
    return f"{text(obj, 'kind')} {path.lstrip('/')}"


def _rank(obj: Object) -> tuple[int, str]:
    kind = built_in_kind(obj)
    return _ORDER.index(kind if kind in _ORDER else "other built-in kinds"), title_of(obj)


def _reason_to_leave_out(obj: Object, available_uids: Collection[str]) -> tuple[NoteCode, str] | None:
    kind = built_in_kind(obj)
    for owner in entries(obj, "metadata", "ownerReferences"):
        if owner.get("controller") and kind in _DISPOSABLE:
            if text(owner, "uid") in available_uids:
                return "owned", "its controller creates it as needed"
            controller = f"{text(owner, 'kind')} {text(owner, 'name')}"
            return "orphaned", f"its controller, {controller}, is gone too; extract that, or this object by name"
    if kind == "Event":
        return "generated", "an Event only records the past"
    if _is_generated(obj):
        return "generated", "Kubernetes creates it as needed"
    if kind == "Job" and _has_finished(obj):
        return "finished", "it had finished, and would run again"
    return None


def _is_generated(obj: Object) -> bool:
    metadata = mapping(obj, "metadata")
    match built_in_kind(obj):
        case "ConfigMap":
            return metadata.get("name") == "kube-root-ca.crt"
        case "ServiceAccount":
            plain = obj.keys() <= {"apiVersion", "kind", "metadata"} and not metadata.keys() & {"labels", "annotations"}
            return plain and metadata.get("name") == "default"
        case "Endpoints":
            managers = {text(writer, "manager") for writer in entries(metadata, "managedFields")}
            labeled = text(metadata, "labels", "endpoints.kubernetes.io/managed-by") == "endpoint-controller"
            emptied = not (managers or obj.get("subsets"))  # a manager without fields is dropped
            return labeled or emptied or managers in ({"kube-controller-manager"}, {"kube-apiserver"}, {"k3s"})
        case "Lease":
            identity = text(metadata, "labels", "apiserver.kubernetes.io/identity")
            return bool(identity) or metadata.get("namespace") == "kube-node-lease"
        case "IPAddress":
            return text(metadata, "labels", "ipaddress.kubernetes.io/managed-by") == "ipallocator.k8s.io"
        case "APIService":
            return "kube-aggregator.kubernetes.io/automanaged" in mapping(metadata, "labels")
    return False


def _has_finished(obj: Object) -> bool:
    if built_in_kind(obj) == "Pod":
        return text(obj, "spec", "restartPolicy") != "Always" and text(obj, "status", "phase") in (
            "Succeeded",
            "Failed",
        )
    return built_in_kind(obj) == "Job" and any(
        condition.get("type") in ("Complete", "Failed") and condition.get("status") == "True"
        for condition in entries(obj, "status", "conditions")
    )


def _caveats(original: Object, obj: Object, types: Collection[tuple[str, str]]) -> Iterator[tuple[NoteCode, str]]:
    """Yield what to know before applying ``obj``. ``types`` has the group and kind of each object applied with it."""
    for owner in entries(original, "metadata", "ownerReferences"):
        if owner not in entries(obj, "metadata", "ownerReferences"):
            yield (
                "owner-removed",
                f"the reference to its owner, {text(owner, 'kind')} {text(owner, 'name')}, is removed",
            )
    annotations = mapping(obj, "metadata", "annotations")
    if len(json.dumps([obj, annotations], default=str)) > MAX_ANNOTATION_BYTES:  # kubectl adds a copy of the object
        yield "too-large", "it is too large for a client-side apply; use `kubectl apply --server-side`"
    if _has_finished(original):
        yield "finished", "it had finished, and runs again if it is re-created"
    match built_in_kind(obj):
        case "Service":
            for old, new in zip(entries(original, "spec", "ports"), entries(obj, "spec", "ports"), strict=True):
                if old != new:
                    yield "node-port-removed", f"its allocated node port was {old['nodePort']}; set nodePort to keep it"
        case "Secret" if original.get("data") != obj.get("data"):
            yield "token-removed", "its token is removed; Kubernetes issues a new one if the Secret is re-created"
        case "PersistentVolumeClaim" if volume := text(obj, "spec", "volumeName"):
            yield (
                "needs-volume",
                (
                    f"it binds only to PersistentVolume {volume}; if that is Released, remove its spec.claimRef.uid; "
                    "if the storage is gone, remove the claim's volumeName to get an empty volume"
                ),
            )
        case "CustomResourceDefinition" if (text(obj, "spec", "group"), text(obj, "spec", "names", "kind")) in types:
            yield (
                "needs-definition",
                "if the cluster lacks this CRD, run `kubectl apply` twice; the first run may fail with 'no matches for kind'",
            )


def strip(original: Object, live_uids: Collection[str]) -> Object:
    """Return a copy that can be created as a new object. It refers to no owner outside ``live_uids``."""
    obj = copy.deepcopy(original)
    metadata, spec = mapping(obj, "metadata"), mapping(obj, "spec")
    annotations = mapping(metadata, "annotations")
    if not _status_is_data(obj):
        take(obj, "status")
    match built_in_kind(obj):
        case "Service":
            _strip_service(obj)
        case "Job" if not spec.get("manualSelector"):
            take(spec, "selector")
            take(mapping(metadata, "labels"), *_JOB_LABELS)
            take(mapping(spec, "template", "metadata", "labels"), *_JOB_LABELS)
        case "Pod":
            take(spec, "ephemeralContainers")
            take(spec, *(name for name in ("nodeName", "priority") if not _set_by_client(obj, "f:spec", f"f:{name}")))
        case "PersistentVolume":
            take(mapping(spec, "claimRef"), "uid", "resourceVersion")
        case "Namespace" if spec.get("finalizers") in (None, ["kubernetes"]):
            take(obj, "spec")
        case "ClusterRole" if obj.get("aggregationRule"):
            take(obj, "rules")
        case "CertificateSigningRequest":
            take(spec, "username", "uid", "groups", "extra")
        case "Secret" if obj.get("type") == "kubernetes.io/service-account-token":
            if text(annotations, _ACCOUNT_UID) not in live_uids:  # the token controller would delete the Secret
                take(annotations, _ACCOUNT_UID)
                take(mapping(obj, "data"), "token")
    take(metadata, *_METADATA)
    take(annotations, *_ANNOTATIONS)
    metadata["ownerReferences"] = [ref for ref in entries(metadata, "ownerReferences") if text(ref, "uid") in live_uids]
    if isinstance(metadata.get("finalizers"), list):
        metadata["finalizers"] = [name for name in metadata["finalizers"] if name not in _FINALIZERS]
    take(
        metadata,
        *(name for name in ("annotations", "labels", "finalizers", "ownerReferences") if not metadata.get(name)),
    )
    return obj


def _set_by_client(obj: Object, *path: str) -> bool:
    """Return whether a write to the object itself set a field. What the server fills in has no field manager."""
    return any(
        path[-1] in mapping(writer, "fieldsV1", *path[:-1]) and not writer.get("subresource")
        for writer in entries(obj, "metadata", "managedFields")
    )


def _status_is_data(obj: Object) -> bool:
    """Return whether this is a custom resource without a status subresource, whose status is an ordinary field."""
    return not built_in_kind(obj) and _set_by_client(obj, "f:status")


def _strip_service(obj: Object) -> None:
    """Remove allocated addresses and ports, which another Service may have by now."""
    spec = mapping(obj, "spec")
    chosen = _set_by_client(obj, "f:spec", "f:clusterIP") or _set_by_client(obj, "f:spec", "f:clusterIPs")
    if spec.get("clusterIP") != "None" and not chosen:
        take(spec, "clusterIP", "clusterIPs")
    if not entries(obj, "metadata", "managedFields"):  # node ports are often chosen, and nothing shows otherwise
        return
    if not _set_by_client(obj, "f:spec", "f:healthCheckNodePort"):
        take(spec, "healthCheckNodePort")
    for port in entries(spec, "ports"):
        key = f'k:{{"port":{port.get("port")},"protocol":"{port.get("protocol")}"}}'
        if not _set_by_client(obj, "f:spec", "f:ports", key, "f:nodePort"):
            take(port, "nodePort")
