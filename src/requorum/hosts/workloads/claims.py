"""Check that a helper can mount a member's claims, and find those that have no volume.

Invariant: a claim counts as empty only if no volume is known that could still have its data.
"""

import json

from requorum.base.errors import Unreachable
from requorum.base.messages.hint import Hint
from requorum.base.messages.suggestion import on_host, suggest
from requorum.base.shell import shellwords
from requorum.hosts.workloads import pod_specs
from requorum.hosts.workloads.inheritance import Member
from requorum.hosts.workloads.kubectl import Kubectl, Object


def find_missing(
    kubectl: Kubectl, listed: list[Object], statefulset: Object, member: Member, *, in_use: bool
) -> dict[str, bool]:
    """Return the claims without a volume, and whether each exists. Raises Unreachable if a claim cannot be read.

    ``listed`` are the namespace's claims. ``in_use`` means that the member's own pod exists.
    """
    claims, missing = {it["metadata"]["name"]: it for it in listed}, {}
    for name in pod_specs.claims_by_mount(member.pod, member.container).values():
        claim = claims.get(name)
        if claim and claim.get("status", {}).get("phase") == "Bound":
            _require_mountable(kubectl, claim, in_use=in_use)
        elif claim and (claim["spec"].get("volumeName") or not claim["spec"].get("storageClassName")):
            hint = f"look at it with `{kubectl.command('describe', 'pvc', name)}`"
            raise Unreachable(f"the claim {name} is not bound to a volume", hint=hint)
        elif new := pod_specs.claim(statefulset, name, member.pod["metadata"]["name"]):
            _require_no_old_volume(kubectl, new, exists=claim is not None)
            missing[name] = claim is not None
        else:
            raise Unreachable(f"the claim {name} has no volume", hint="create it, or bind it to its old volume")
    return missing


def _require_mountable(kubectl: Kubectl, claim: Object, *, in_use: bool) -> None:
    metadata, volume = claim["metadata"], f"pv/{claim['spec'].get('volumeName')}"
    if "deletionTimestamp" in metadata or any(it["kind"] == "Pod" for it in metadata.get("ownerReferences", ())):
        patch = '{"spec":{"persistentVolumeReclaimPolicy":"Retain"}}'
        hint = f"do not delete the pod; keep the volume with `{kubectl.command('patch', volume, '-p', patch)}`"
        raise Unreachable(f"the claim {metadata['name']} is being deleted", hint=hint)
    if in_use and "ReadWriteOncePod" in claim["spec"]["accessModes"]:
        hint = "requorum cannot read such a claim beside the member's pod"
        raise Unreachable(f"the claim {metadata['name']} has the access mode ReadWriteOncePod", hint=hint)


def _require_no_old_volume(kubectl: Kubectl, claim: Object, *, exists: bool) -> None:
    """Refuse to call a claim empty while a retained volume still refers to it. Listing volumes is optional."""
    name = claim["metadata"]["name"]
    for volume in kubectl.get_if_allowed("persistentvolumes") or ():
        spec, old = volume["spec"], volume["metadata"]["name"]
        reference = spec.get("claimRef", {})
        is_ours = (reference.get("namespace"), reference.get("name")) == (kubectl.namespace, name)
        if not is_ours or spec.get("persistentVolumeReclaimPolicy") != "Retain":
            continue
        bound = claim | {
            "spec": claim["spec"] | {"volumeName": old, "storageClassName": spec.get("storageClassName", "")}
        }
        commands = [
            *([kubectl.command("delete", "pvc", name)] if exists else []),
            kubectl.command("patch", f"pv/{old}", "-p", '{"spec":{"claimRef":{"uid":null,"resourceVersion":null}}}'),
            f"{shellwords.join(['echo', json.dumps(bound, separators=(',', ':'))])} | {kubectl.command('create', '-f', '-')}",
        ]
        bind = on_host("", " && ".join(commands), purpose="bind the old volume again", can_lose_data=True)
        raise Unreachable(
            f"the claim {name} has no volume, but its old volume {old} was kept, and may have the data",
            hint=Hint(
                "bind it again with ",
                bind,
                "; if that volume is lost, delete its object instead",
                first=suggest("status"),
            ),
        )
