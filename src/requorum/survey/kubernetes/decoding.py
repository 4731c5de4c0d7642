"""Decode a stored value into the form that ``kubectl get -o json`` prints, in the version that the API server serves."""

import copy
from dataclasses import dataclass
from typing import Any

from requorum.base.serialization import decoding
from requorum.base.user_input import input_files
from requorum.survey.kubernetes import encryption, keys
from requorum.survey.kubernetes.fields import Object, built_in_kind, entries, group_of, mapping, take, text
from requorum.survey.kubernetes.problems import Problem, Undecodable


@dataclass(frozen=True)
class Decoded:
    """A decoded value. If ``object`` is None or incomplete, ``problems`` says why.

    The object includes Secret values. It has no resourceVersion, which is the key's mod revision.
    """

    name: keys.ObjectName | None
    object: dict[str, Any] | None
    problems: tuple[Problem, ...] = ()


def decode(key: bytes, value: bytes, keyring: encryption.Keyring | None = None) -> Decoded:
    """Decrypt and decode a value. Bad data is reported in the result, and raises nothing."""
    try:
        if value.startswith(keys.ENCRYPTED):
            value = encryption.decrypt(key, value, keyring)
        obj, problems = _decode_plaintext(value)
    except Undecodable as err:
        return Decoded(keys.parse(key, value), None, (err.problem,))
    _to_served(obj)
    return Decoded(keys.parse(key, value), obj, problems)


def is_malformed(key: bytes, value: bytes) -> bool:
    """Return whether a value begins like a Kubernetes object, but is none. This is much faster than decoding it."""
    if value.startswith(keys.PROTOBUF):
        from requorum.survey.kubernetes import protobuf

        return protobuf.is_malformed(value)
    if not (value.startswith(b'{"') and key.startswith(b"/registry/") and keys.parse(key)):
        return False
    try:
        decoding.from_json(value, dict[str, Any])
    except decoding.ERRORS:
        return True
    return False


def _decode_plaintext(value: bytes) -> tuple[dict[str, Any], tuple[Problem, ...]]:
    if value.startswith(keys.PROTOBUF):
        from requorum.survey.kubernetes import protobuf

        return protobuf.decode(value)
    if value.startswith(keys.CBOR):
        raise Undecodable("unknown-encoding", "the value is stored as CBOR, which is not supported")
    if not value.startswith(b"{"):
        raise Undecodable("unknown-encoding", "the value is neither Kubernetes protobuf nor JSON")
    try:
        obj = decoding.from_json(value, dict[str, Any])
        input_files.check_depth(obj)
    except input_files.OverLimit as err:
        raise Undecodable("malformed", f"the value is {err.message}") from None
    except decoding.ERRORS:
        raise Undecodable("malformed", "the value is not valid JSON") from None
    if not keys.type_of(value) or not isinstance(obj.get("metadata"), dict):
        raise Undecodable("malformed", "the value is JSON, but lacks an apiVersion, a kind or metadata")
    return obj, ()


def _to_served(obj: Object) -> None:
    """Make, in place, the changes that every supported API server makes when it reads an object."""
    match obj["apiVersion"], obj["kind"]:
        case "apiextensions.k8s.io/v1beta1", "CustomResourceDefinition":
            obj["apiVersion"] = "apiextensions.k8s.io/v1"
            _convert_definition(mapping(obj, "spec"))
        case "apiregistration.k8s.io/v1beta1", "APIService":
            obj["apiVersion"] = "apiregistration.k8s.io/v1"
        case "batch/v1", "Job" if labels := mapping(obj, "spec", "template", "metadata", "labels"):
            obj["metadata"].setdefault("labels", dict(labels))
        case "v1", "PersistentVolumeClaim" | "PersistentVolume":
            mapping(obj, "status").setdefault("phase", "Pending")
        case "apps/v1", "StatefulSet":
            for claim in entries(obj, "spec", "volumeClaimTemplates"):
                claim.update(apiVersion="v1", kind="PersistentVolumeClaim")


def _convert_definition(spec: Object) -> None:
    """Convert a CRD's spec from v1beta1, which is still stored but has not been served since Kubernetes 1.22."""
    shared = take(spec, "subresources", "additionalPrinterColumns", "selectableFields")
    if "validation" in spec:
        shared["schema"] = spec.pop("validation")
    spec.setdefault("versions", [{"name": spec.pop("version", ""), "served": True, "storage": True}])
    for version in entries(spec, "versions"):
        version.update(copy.deepcopy(shared))
        for column in entries(version, "additionalPrinterColumns"):
            column["jsonPath"] = column.pop("JSONPath", "")
    if not spec.get("preserveUnknownFields"):
        take(spec, "preserveUnknownFields")
    conversion = mapping(spec, "conversion")
    webhook = take(conversion, "conversionReviewVersions")
    if "webhookClientConfig" in conversion:
        webhook["clientConfig"] = conversion.pop("webhookClientConfig")
    if webhook:
        conversion["webhook"] = webhook


def is_stable(api_version: str) -> bool:
    """Return whether an API version is neither alpha nor beta."""
    return api_version.rpartition("/")[2][1:].isdigit()


def in_served_version(stripped: Object, original: Object) -> tuple[Object, bool]:
    """Return an object in the version that its cluster most likely serves, and whether there is evidence for that.

    For a release after a kind becomes stable, it is stored in a beta version that is not served by default. The
    managedFields of ``original`` show which versions its clients used. An upgrade may have removed such a
    version since, unless it is stable.
    """
    stored = text(stripped, "apiVersion")
    if not built_in_kind(stripped) or is_stable(stored):
        return stripped, True

    from requorum.survey.kubernetes import protobuf

    writers = entries(original, "metadata", "managedFields")
    for writer in sorted(writers, key=lambda writer: text(writer, "time"), reverse=True):
        if group_of(writer) == group_of(stripped) and (
            obj := protobuf.as_version(stripped, text(writer, "apiVersion"))
        ):
            return obj, is_stable(obj["apiVersion"])
    return protobuf.as_version(stripped, f"{group_of(stripped)}/v1") or stripped, False
