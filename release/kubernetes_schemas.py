"""Generate the protobuf descriptors of Kubernetes' built-in kinds: ``python -m release.kubernetes_schemas``.

Field numbers and types come from the ``generated.proto`` files of the Go modules. Those do not describe the JSON form,
so each field's ``json_name`` is set to ``NAME,RULE...`` from its Go struct tag. ``storage.protobuf`` defines the rules.
"""

import gzip
import json
import re
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

from google.protobuf.descriptor_pb2 import FieldDescriptorProto, FileDescriptorProto

from lab.machines.rootfs import BUILD_SECONDS
from lab.programs import run
from requorum.survey.kubernetes import protobuf

VERSIONS = ("0.37.2", "0.35.0", "0.34.3", "0.33.0", "0.31.4", "0.30.0", "0.28.0", "0.26.0", "0.24.17")
"""Newest first. The older releases supply the kinds and fields that were removed since."""
MODULES = {
    "k8s.io/api": VERSIONS,
    "k8s.io/apimachinery": (VERSIONS[0], VERSIONS[-1]),
    "k8s.io/kube-aggregator": VERSIONS[:1],
}
_SCALARS = ("bool", "bytes", "double", "int32", "int64", "string", "uint32", "uint64")
_MESSAGE = re.compile(r"^message (\w+) \{\n(.*?)^\}", re.MULTILINE | re.DOTALL)
_PROTO_FIELD = re.compile(r"(optional |repeated |map<string, )\.?([\w.]+)>? (\w+) = (\d+);")
_STRUCT = re.compile(r"^type (\w+) struct \{\n(.*?)^\}", re.MULTILINE | re.DOTALL)
_GO_FIELD = re.compile(r"^\t(?:(\w+) +)?([\w.*\[\]]+) +`(.*?)`", re.MULTILINE)


@dataclass(frozen=True)
class Field:
    """A field with its JSON name. ``type`` is a scalar type or the full name of a message."""

    name: str
    type: str
    repeated: bool
    rules: frozenset[str]


Messages = dict[str, dict[int, Field]]


def download(module: str, version: str) -> Path:
    """Return the directory of a Go module, downloading it if needed. Requires ``go`` in PATH."""
    argv = ["go", "-C", tempfile.gettempdir(), "mod", "download", "-json", f"{module}@v{version}"]
    return Path(json.loads(run(argv, seconds=BUILD_SECONDS).stdout)["Dir"])


def _go_source(directory: Path) -> str:
    paths = sorted(directory.glob("*.go"))
    return "\n".join(path.read_text() for path in paths if not re.search("generated|_test", path.name))


def _read_package(proto: Path) -> tuple[Messages, dict[str, str]]:
    """Return the messages of a package, and the descriptor name of each one that is a kind of object."""
    text = re.sub(r"//.*", "", proto.read_text())
    (package,) = re.findall(r"^package (\S+);", text, re.MULTILINE)
    go = _go_source(proto.parent)
    structs, group = dict(_STRUCT.findall(go)), re.search(r'GroupName += "(.*)"', go)
    for name, original in re.findall(r"^type (\w+) v1\.(\w+)$", go, re.MULTILINE):
        structs[name] = dict(_STRUCT.findall(_go_source(proto.parent.with_name("v1")))).get(original)
    messages, kinds = {}, {}
    for name, body in _MESSAGE.findall(text):
        if "ListMeta metadata" in body or name == "QuantityValue":  # never stored
            continue
        fields = messages[f"{package}.{name}"] = dict(_read_fields(package, name, body, structs.get(name)))
        has_metadata = any(field.type.endswith(".ObjectMeta") for field in fields.values())
        if group and has_metadata and "metav1.TypeMeta" in structs[name]:
            kinds[f"{package}.{name}"] = protobuf.message_name(f"{group[1]}/{proto.parent.name}".lstrip("/"), name)
    return messages, kinds


def _read_fields(package: str, message: str, body: str, struct: str | None) -> Iterator[tuple[int, Field]]:
    go_fields = {
        int(match[1]): (name, go_type, tag)
        for name, go_type, tag in _GO_FIELD.findall(struct or "")
        if (match := re.search(r'protobuf:"\w+,(\d+)', tag))
    }
    declared = _PROTO_FIELD.findall(body)
    assert len(declared) == body.count(";"), f"unsupported syntax in {package}.{message}"
    for label, kind, name, number in declared:
        rules = {protobuf.MAP} if label.startswith("map") else set()
        if "apimachinery" in package and message in (*protobuf.CONVERTERS, "Unknown", "TypeMeta"):
            pass  # these are read by their protobuf field names
        elif struct is None:  # a named slice type
            assert name == "items", f"no Go struct for {package}.{message}"
            rules.add(protobuf.UNWRAP)
        else:
            assert int(number) in go_fields, f"no Go field for {package}.{message}.{name}"
            go_name, go_type, tag = go_fields[int(number)]
            json_name, *options = "".join(re.findall(r'json:"(.*?)"', tag)).split(",")
            name = json_name or go_name or name
            pointer = go_type.startswith("*")
            if not json_name and not go_name:
                rules.add(protobuf.INLINE)
            elif "omitzero" in options or ("omitempty" in options and kind in _SCALARS and label == "optional "):
                rules |= set() if pointer else {protobuf.OMIT_ZERO}
            elif "omitempty" not in options and (pointer or label != "optional " or kind == "bytes"):
                rules.add(protobuf.NULL)
        kind = kind if kind in _SCALARS or "." in kind else f"{package}.{kind}"
        yield int(number), Field(name, kind, label != "optional ", frozenset(rules))


def _merge(message: str, newer: dict[int, Field], older: dict[int, Field]) -> dict[int, Field]:
    """Return the fields of two releases of a message."""
    merged = {**older, **newer}
    for number, field in merged.items():
        if number not in older or number not in newer:  # a server that lacks the field would reject even a null
            merged[number] = replace(field, rules=field.rules - {protobuf.NULL})
        else:
            assert field.name == older[number].name, f"{message} reuses field number {number}"
    return merged


def _describe(messages: Messages, kinds: dict[str, str]) -> FileDescriptorProto:
    """Return one file with the kinds, their envelope, and every message that they contain."""

    def name_of(message: str) -> str:
        if ".apimachinery." in message:
            return message.rpartition(".")[2]
        return kinds.get(message) or message.replace(".", "_")

    file = FileDescriptorProto(name="kubernetes.proto")
    queue = ["k8s.io.apimachinery.pkg.runtime.Unknown", *sorted(kinds)]
    for message in queue:
        described = file.message_type.add(name=name_of(message))
        for number, field in sorted(messages[message].items()):
            kind = field.type
            if protobuf.MAP in field.rules:  # on the wire, a map is a list of entries
                kind = f"Entry_{name_of(kind)}"
                messages[kind] = {
                    1: Field("key", "string", False, frozenset()),
                    2: Field("value", field.type, False, frozenset()),
                }
            added = described.field.add(name=field.name, number=number)
            added.json_name = ",".join([field.name, *sorted(field.rules)])
            added.label = FieldDescriptorProto.LABEL_REPEATED if field.repeated else FieldDescriptorProto.LABEL_OPTIONAL
            if kind in _SCALARS:
                added.type = FieldDescriptorProto.Type.Value(f"TYPE_{kind.upper()}")
            else:
                added.type, added.type_name = FieldDescriptorProto.TYPE_MESSAGE, f".{name_of(kind)}"
                if kind not in queue:
                    queue.append(kind)
    return file


def main() -> None:
    """Write the descriptors into the package."""
    messages: Messages = {}
    kinds: dict[str, str] = {}
    for module, versions in MODULES.items():
        for version in versions:
            for proto in sorted(download(module, version).rglob("generated.proto")):
                if "testapigroup" not in proto.parts:
                    found, found_kinds = _read_package(proto)
                    kinds |= found_kinds
                    messages |= {name: _merge(name, messages.get(name, old), old) for name, old in found.items()}
    protobuf.DESCRIPTORS.write_bytes(gzip.compress(_describe(messages, kinds).SerializeToString(), mtime=0))
    print(f"{protobuf.DESCRIPTORS.name}: {len(kinds)} versions of kinds")


if __name__ == "__main__":
    main()
