"""Read what a cluster's own objects record about a host's files. The dbs are copied here, and etcd need not run."""

import contextlib
from collections.abc import Iterator
from pathlib import Path

import yaml

from requorum.base import interfaces
from requorum.base.errors import RequorumError
from requorum.base.serialization import yaml_writer
from requorum.etcd.faults import EtcdFileError
from requorum.survey.datafiles.files import DataFiles
from requorum.survey.evidence.model import MemberEvidence, Survey
from requorum.survey.kubernetes.fields import Object, entries, mapping, text
from requorum.survey.member import locating

_NAMESPACE = "kube-system"
_KUBELETS_OWN = "kubernetes.io/config."
"""The prefix of the annotations that kubelet adds to a mirror pod."""


class StoredSettings:
    """The objects in ``kube-system``. Each comes from the most up-to-date member on which it can be read."""

    def __init__(self, survey: Survey, cluster_id: int, files: DataFiles) -> None:
        self._files = files
        members = [it for it in survey.members if it.known_log is None or it.known_log.cluster_id == cluster_id]
        self._unread = sorted(members, key=lambda member: member.known_log.last if member.known_log else (0, 0))
        self._catalogs: list[interfaces.objects.Catalog] = []

    def _each_catalog(self) -> Iterator["interfaces.objects.Catalog"]:
        yield from self._catalogs
        while self._unread:
            if catalog := self._read(self._unread.pop()):
                self._catalogs.append(catalog)
                yield catalog

    def _read(self, member: MemberEvidence) -> "interfaces.objects.Catalog | None":
        with contextlib.suppress(EtcdFileError, RequorumError, OSError):
            host = self._files.host(member.host)
            directories = (member.data_dir,) if member.data_dir else locating.search_data_dirs(host)
            if len(directories) == 1:  # of several, none is known to be the member's
                found = interfaces.objects.files_of_path(self._files, host, Path(directories[0]))
                return interfaces.objects.Catalog(interfaces.objects.read_files(found, past=False))
        return None

    def find(self, resource: str, name: str) -> Object:
        """Return an object of the core group, or an empty one if no member has it in a readable form."""
        for catalog in self._each_catalog():
            for key, found in catalog.objects_of(("", resource)).items():
                if (found.namespace, found.name) != (_NAMESPACE, name) or not catalog.exists(key):
                    continue
                version = catalog.newest_put(key)
                if version and (document := catalog.document(version)):
                    return document
        return {}

    def config_map(self, name: str, key: str) -> str:
        """Return one value of a ConfigMap, or an empty string."""
        return text(self.find("configmaps", name), "data", key)

    def cluster_configuration(self) -> Object:
        """Return the ClusterConfiguration that kubeadm has stored, or an empty one."""
        try:
            return mapping(yaml.safe_load(self.config_map("kubeadm-config", "ClusterConfiguration")))
        except yaml.YAMLError:
            return {}


def manifest_of(mirror: Object, name: str) -> bytes:
    """Return the manifest of the static pod ``name`` from its mirror pod, which has every edit that kubelet had read.

    The lost edit may have been the removal of ``--force-new-cluster``, so that flag is left out.
    """
    annotations = mapping(mirror, "metadata", "annotations")
    metadata = {
        "name": name,
        "namespace": _NAMESPACE,
        "labels": mapping(mirror, "metadata", "labels"),
        "annotations": {key: value for key, value in annotations.items() if not key.startswith(_KUBELETS_OWN)},
    }
    spec = {key: value for key, value in mapping(mirror, "spec").items() if key != "nodeName"}
    spec["containers"] = [_without_force(container) for container in entries(spec, "containers")]
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}
    return "".join(f"{line}\n" for line in yaml_writer.object_lines(pod)).encode()


def _without_force(container: Object) -> Object:
    result = dict(container)
    for field in container.keys() & {"command", "args"}:
        result[field] = [word for word in container[field] if not word.lstrip("-").startswith("force-new-cluster")]
    if "env" in container:
        result["env"] = [it for it in entries(container, "env") if it.get("name") != "ETCD_FORCE_NEW_CLUSTER"]
    return result
