"""Derive a member's own pod, its helper and its placeholder from a StatefulSet. Nothing here has side effects."""

import copy
import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from requorum.base.shell import shell_scripts
from requorum.hosts.system import helper
from requorum.hosts.workloads.base import (
    BINARY_DIRECTORIES,
    BITNAMI_SETTINGS,
    Reference,
    files_run_by,
    runs_etcd,
    text_files_in,
)
from requorum.hosts.workloads.inheritance import Member, with_overlay
from requorum.hosts.workloads.kubectl import Object

ROLE = "requorum.io/role"
MEMBER = "requorum.io/member"
"""The label that names the pod of a helper or placeholder."""
GATE = "requorum.io/fenced"
"""A node selector that no node matches."""
CONTAINER = "requorum"
COPIER = "requorum-copy-etcd"
User = tuple[int, int | None]
ANY_USER: User = (65532, None)
REQUESTS = {"cpu": "10m", "memory": "32Mi"}
IMAGE_FAULTS = ("ErrImagePull", "ImagePullBackOff", "ErrImageNeverPull", "InvalidImageName")
REVISION = "controller-revision-hash"
_SET = "requorum.io/statefulset"
"""The label of the helpers that mount a StatefulSet's claims."""
_REFERENCES = {
    **dict.fromkeys(("secret", "secretKeyRef", "secretRef"), "Secret"),
    **dict.fromkeys(("configMap", "configMapKeyRef", "configMapRef"), "ConfigMap"),
}
_INHERITED = (
    *("tolerations", "nodeSelector", "imagePullSecrets", "serviceAccountName", "priorityClassName", "runtimeClassName"),
    *("dnsPolicy", "dnsConfig", "hostNetwork", "hostUsers", "enableServiceLinks", "hostname", "subdomain"),
)


def etcd_container(statefulset: Object) -> Object | None:
    """Return the container that runs etcd, or None."""
    found = [
        container
        for container in statefulset["spec"]["template"]["spec"]["containers"]
        if runs_etcd(command_of(container), container["image"], [item["name"] for item in container.get("env", ())])
        or _is_script_on_peer_port(container)
    ]
    return max(found, key=lambda container: container["name"] == "etcd", default=None)


def _is_script_on_peer_port(container: Object) -> bool:
    """Only a helper can read a pod's script. A sidecar from etcd's image does not declare the peer port."""
    has_script = any(word.endswith(".sh") for word in command_of(container))
    return has_script and any(port.get("containerPort") == 2380 for port in container.get("ports", ()))


def command_of(container: Object) -> tuple[str, ...]:
    """Return a container's command and arguments. The image's own are unknown to Kubernetes."""
    return *container.get("command", ()), *container.get("args", ())


def stop_hook_of(container: Object) -> tuple[str, ...]:
    """Return the command of a container's stop hook, or nothing."""
    return tuple(container.get("lifecycle", {}).get("preStop", {}).get("exec", {}).get("command", ()))


def image_files(container: Object) -> list[str]:
    """Return the scripts and config files that a helper copies from the member's image, if it has them."""
    values = (it.get("value", "") for it in container.get("env", ()) if it["name"] == "ETCD_CONFIG_FILE")
    named = text_files_in([BITNAMI_SETTINGS, *command_of(container), *stop_hook_of(container), *values])
    return [*named, *(path for path in files_run_by(stop_hook_of(container)) if path[:1] == "/" and path not in named)]


def index_of(statefulset: Object, pod: str) -> int:
    """Return the lowest replica count without the pod."""
    return int(pod.rpartition("-")[2]) - int(statefulset["spec"].get("ordinals", {}).get("start", 0))


def is_placeholder(pod: Object) -> bool:
    """Return whether a pod only holds a member's name."""
    return GATE in pod["spec"].get("nodeSelector", {})


def member_pod(statefulset: Object, name: str) -> Object:
    """Return the pod that the StatefulSet's controller would create without the fence. It adopts such a pod."""
    template = copy.deepcopy(statefulset["spec"]["template"])
    spec = template["spec"] | {"hostname": name, "subdomain": statefulset["spec"].get("serviceName", "")}
    spec.get("nodeSelector", {}).pop(GATE, None)
    claims = [claim["metadata"]["name"] for claim in statefulset["spec"].get("volumeClaimTemplates", ())]
    spec["volumes"] = [
        *({"name": claim, "persistentVolumeClaim": {"claimName": f"{claim}-{name}"}} for claim in claims),
        *(volume for volume in spec.get("volumes", ()) if volume["name"] not in claims),
    ]
    labels = template["metadata"].get("labels", {}) | {
        "statefulset.kubernetes.io/pod-name": name,
        "apps.kubernetes.io/pod-index": name.rpartition("-")[2],
        REVISION: statefulset.get("status", {}).get("updateRevision", ""),
    }
    return _pod(name, labels, template["metadata"].get("annotations", {}), spec)


def template_of(pod: Object, template: Object) -> Object:
    """Return ``template`` with a pod's containers and volumes, but without the token that admission has added."""

    def without_token(items: Sequence[Object]) -> list[Object]:
        return [item for item in items if not item["name"].startswith("kube-api-access-")]

    containers = [it | {"volumeMounts": without_token(it.get("volumeMounts", ()))} for it in pod["spec"]["containers"]]
    volumes = without_token(pod["spec"].get("volumes", ()))
    return template | {"spec": template["spec"] | {"containers": containers, "volumes": volumes}}


def lacks_image(pod: Object, container: str = "") -> bool:
    """Return whether the image of a pod's container, or of any of them, cannot be pulled."""
    status = pod.get("status", {})
    states = (*status.get("initContainerStatuses", ()), *status.get("containerStatuses", ()))
    return any(
        it["state"].get("waiting", {}).get("reason") in IMAGE_FAULTS for it in states if container in ("", it["name"])
    )


def claim(statefulset: Object, name: str, pod: str) -> Object | None:
    """Return the claim ``name`` as the StatefulSet's controller would create it for a pod, or None if it would not."""
    for template in statefulset["spec"].get("volumeClaimTemplates", ()):
        if name == f"{template['metadata']['name']}-{pod}":
            labels = template["metadata"].get("labels", {}) | statefulset["spec"]["selector"].get("matchLabels", {})
            metadata = {"name": name, "labels": labels, "annotations": template["metadata"].get("annotations", {})}
            return {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": template["spec"]}
    return None


def claims_by_mount(pod: Object, container: Object) -> dict[str, str]:
    """Return the name of the claim at each mount point that has one."""
    claims = {
        it["name"]: it["persistentVolumeClaim"]["claimName"]
        for it in pod["spec"]["volumes"]
        if "persistentVolumeClaim" in it
    }
    mounts = container.get("volumeMounts", ())
    return {mount["mountPath"].rstrip("/"): claims[mount["name"]] for mount in mounts if mount["name"] in claims}


def references(pod: Object, container: Object) -> tuple[Reference, ...]:
    """Return the Secrets and ConfigMaps without which a container does not start, and where its helper has each."""
    mounts = {it["name"]: it["mountPath"] for it in container.get("volumeMounts", ())}
    uses = [
        *((it, {"mount": mounts[it["name"]]}) for it in pod["spec"]["volumes"] if it["name"] in mounts),
        *((it.get("valueFrom", {}), {"variable": it["name"]}) for it in container.get("env", ())),
        *((it, {"prefix": it["prefix"]}) for it in _marked_sources(container)),
    ]
    return tuple(
        Reference(kind=_REFERENCES[key], name=ref.get("secretName") or ref["name"], **where)
        for use, where in uses
        for key, ref in use.items()
        if key in _REFERENCES and not ref.get("optional")
    )


def _marked_sources(container: Object) -> list[Object]:
    """Return ``envFrom`` again with a prefix for each source, which shows whether that one has supplied anything."""
    return [it | {"prefix": f"REQUORUM_FROM_{number}_"} for number, it in enumerate(container.get("envFrom", ()))]


def _with_optional_references(value: Any) -> Any:
    """Return a spec that starts without its Secrets and ConfigMaps. A helper must read the data even then."""
    if isinstance(value, list):
        return [_with_optional_references(item) for item in value]
    if not isinstance(value, dict):
        return value
    return {
        key: item | {"optional": True} if key in _REFERENCES else _with_optional_references(item)
        for key, item in value.items()
    }


def mounted_volumes(pod: Object, container: Object) -> list[Object]:
    """Return the volumes that a container mounts."""
    names = {mount["name"] for mount in container.get("volumeMounts", ())}
    return [volume for volume in pod["spec"]["volumes"] if volume["name"] in names]


def lasting_mounts(pod: Object, container: Object) -> dict[str, bool]:
    """Return whether the files below each mount point outlive the pod."""
    lasting = {it["name"] for it in pod["spec"]["volumes"] if it.keys() & {"persistentVolumeClaim", "hostPath", "nfs"}}
    return {mount["mountPath"].rstrip("/"): mount["name"] in lasting for mount in container.get("volumeMounts", ())}


def placeholder(member: Member, overlay: str) -> Object:
    """Return a pod that is never scheduled. It has whatever admission may ask of the member."""
    own, name = member.pod["spec"], member.pod["metadata"]["name"]
    container = {
        key: member.container[key] for key in ("image", "securityContext", "resources") if key in member.container
    }
    spec = {key: own[key] for key in (*_INHERITED, "securityContext") if key in own}
    spec |= {"containers": [container | {"name": CONTAINER}], "automountServiceAccountToken": False}
    pod = with_overlay(_pod(name, placeholder_labels(member), member.annotations(spec["containers"]), spec), overlay)
    return pod | {"spec": pod["spec"] | {"nodeSelector": {GATE: "true"}}}


def placeholder_labels(member: Member) -> dict[str, str]:
    """Return the labels with which the StatefulSet does not adopt a pod of the member's name."""
    return member.labels | {ROLE: "placeholder", MEMBER: member.pod["metadata"]["name"]}


def helper_user(member: Member, overlay: str) -> User | None:
    """Return the user and group of a helper's containers, or None if the member's image must be asked first.

    Where root is admitted, the helper is root's, and its sessions switch to the user that the image turns out to have.
    """
    pod = with_overlay(member.pod | {"spec": member.pod["spec"] | {"containers": [member.container]}}, overlay)
    security = Member(pod, pod["spec"]["containers"][0]).security
    dropped = {name.upper().removeprefix("CAP_") for name in security.get("capabilities", {}).get("drop", ())}
    can_switch = not security.get("runAsNonRoot") and dropped.isdisjoint(("ALL", "SETUID", "SETGID"))
    return (security.get("runAsUser", 0), security.get("runAsGroup")) if "runAsUser" in security or can_switch else None


@dataclass(frozen=True, slots=True, kw_only=True)
class HelperOptions:
    """How a helper differs from its member.

    - ``etcd_image``: the image from which etcd's binaries are copied
    - ``hidden``: never ready, so that a Service for clients leaves it out even when it has the member's labels
    - ``missing``: the claims that do not exist or have no volume yet. Empty directories take their place.
    - ``owner``: the object that controls the helper. A drain refuses to evict a pod without one.
    """

    name: str
    image: str
    etcd_image: str
    user: User
    resources: Object
    node: str = ""
    hidden: bool = False
    missing: Collection[str] = ()
    owner: Object | None = None
    overlay: str = ""


def helper_pod(of: Member, options: HelperOptions) -> Object:
    """Return a helper, which has the member's mounts and privileges, but which no selector of the member matches."""
    member, container, user, image = of.pod, of.container, options.user, options.image
    name = member["metadata"]["name"]
    own = member["spec"]
    spec = {key: own[key] for key in _INHERITED if key in own}
    spec |= {"restartPolicy": "Never", "terminationGracePeriodSeconds": 1, "automountServiceAccountToken": False}
    # Otherwise kubelet would change the modes of files that etcd is using.
    spec["securityContext"] = own.get("securityContext", {}) | {"fsGroupChangePolicy": "OnRootMismatch"}
    if options.node:
        spec["nodeName"] = options.node
    else:
        spec["affinity"] = _affinity(own.get("affinity", {}), name, spread=not options.missing)
    if options.hidden:
        spec["readinessGates"] = [{"conditionType": "requorum.io/never"}]
    mounts = [*container.get("volumeMounts", ())]
    taken = {mount["mountPath"].rstrip("/") for mount in mounts}
    scratch = {"requorum": helper.ROOT, "requorum-state": helper.STATE}
    scratch |= {f"requorum{path.replace('/', '-')}": path for path in ("/tmp", "/var/tmp") if path not in taken}  # noqa: S108
    own_mounts = [{"name": volume, "mountPath": path} for volume, path in scratch.items()]
    spec["volumes"] = [
        *(
            {"name": it["name"], "emptyDir": {}}
            if "ephemeral" in it or it.get("persistentVolumeClaim", {}).get("claimName") in options.missing
            else _with_optional_references(it)
            if it.keys() & {"secret", "configMap", "projected"}
            else it
            for it in mounted_volumes(member, container)
        ),
        *({"name": it, "emptyDir": {"medium": "Memory"} if scratch[it] == helper.STATE else {}} for it in scratch),
    ]
    variables = [_with_members_value(item, member) for item in _with_optional_references(container.get("env", []))]
    security = container.get("securityContext", {})
    common = {"resources": options.resources, "terminationMessagePolicy": "FallbackToLogsOnError"}
    as_member = security | {"runAsUser": user[0]} | ({} if user[1] is None else {"runAsGroup": user[1]})
    in_helper = common | {"image": image, "imagePullPolicy": "IfNotPresent", "securityContext": as_member}
    hosts = ["127.0.0.1 localhost", "::1 localhost"]
    hosts += [" ".join([alias["ip"], *alias.get("hostnames", ())]) for alias in own.get("hostAliases", ())]
    tools = f"{helper.ROOT}/tools"
    copier = {key: container[key] for key in ("workingDir",) if key in container} | {
        "name": COPIER,
        "image": options.etcd_image,
        "imagePullPolicy": "IfNotPresent",
        "command": [
            f"{tools}/ld",
            "--library-path",
            tools,
            f"{tools}/sh",
            *_script("hosts/workloads/scripts/copy_etcd.sh"),
            *BINARY_DIRECTORIES,
        ],
        "env": [*variables, {"name": "REQUORUM_FILES", "value": " ".join(image_files(container))}],
        "envFrom": _with_optional_references([*container.get("envFrom", ()), *_marked_sources(container)]),
        "securityContext": security,
        "volumeMounts": own_mounts,
    }
    lender = {
        "name": "requorum-lend-tools",
        "command": ["sh", *_script("hosts/workloads/scripts/lend_tools.sh"), *hosts],
    }
    spec["initContainers"] = [in_helper | lender | {"volumeMounts": own_mounts}, common | copier]
    for_paths = " ".join(mount.get("subPathExpr", "") for mount in mounts)
    main = {
        "name": CONTAINER,
        "command": ["sh", *_script("hosts/workloads/scripts/idle.sh")],
        "env": [{"name": helper.VARIABLE, "value": "1"}, *(it for it in variables if f"$({it['name']})" in for_paths)],
        "ports": [{key: it[key] for key in it.keys() - {"hostPort"}} for it in container.get("ports", ())],
        "volumeMounts": [*mounts, *own_mounts, {"name": "requorum", "mountPath": "/etc/hosts", "subPath": "hosts"}],
    }
    if own.get("hostNetwork"):
        main["ports"] = []  # they would conflict with the member's
    spec["containers"] = [in_helper | main]
    labels = of.labels | {ROLE: "helper", MEMBER: name} | ({} if options.missing else {_SET: name.rpartition("-")[0]})
    pod = _pod(options.name, labels, of.annotations([*spec["initContainers"], *spec["containers"]]), spec)
    if owner := options.owner:
        reference = {key: owner[key] for key in ("apiVersion", "kind")} | {
            key: owner["metadata"][key] for key in ("name", "uid")
        }
        pod["metadata"]["ownerReferences"] = [reference | {"controller": True}]
    return with_overlay(pod, options.overlay)


def _affinity(own: Object, name: str, *, spread: bool) -> Object:
    """Keep a helper where its member could run. A new claim gets its volume on the node of the first pod that uses it."""
    affinity = {key: own[key] for key in ("nodeAffinity",) if key in own}
    others = [
        {"key": _SET, "operator": "In", "values": [name.rpartition("-")[0]]},
        {"key": MEMBER, "operator": "NotIn", "values": [name]},
    ]
    terms = [
        {"topologyKey": term["topologyKey"], "labelSelector": {"matchExpressions": others}}
        for term in own.get("podAntiAffinity", {}).get("requiredDuringSchedulingIgnoredDuringExecution", ())
    ]
    # Only preferred, because a volume that exists decides the node.
    preferred = [{"weight": 100, "podAffinityTerm": term} for term in terms if spread]
    return affinity | {"podAntiAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": preferred}}


def _pod(name: str, labels: Mapping[str, str], annotations: Mapping[str, str], spec: Object) -> Object:
    metadata = {"name": name, "labels": labels, "annotations": annotations}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}


def _script(path: str) -> list[str]:
    """Return a shell's arguments. kubelet reads ``$$`` as one dollar sign."""
    return ["-c", shell_scripts.load(path).replace("$", "$$"), "sh"]


def _with_members_value(variable: Object, member: Object) -> Object:
    """Return a variable with the member's name, label or annotation, where the helper has another."""
    path, metadata = variable.get("valueFrom", {}).get("fieldRef", {}).get("fieldPath", ""), member["metadata"]
    if match := re.fullmatch(r"metadata\.(labels|annotations)\['(.*)'\]", path):
        return {"name": variable["name"], "value": metadata[match[1]].get(match[2], "").replace("$", "$$")}
    return {"name": variable["name"], "value": metadata["name"]} if path == "metadata.name" else variable
