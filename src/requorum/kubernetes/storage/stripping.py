"""Remove the fields that the API server and its controllers set."""

import copy
from collections.abc import Collection

from requorum.kubernetes.storage.fields import Object, built_in_kind, entries, mapping, take, text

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
