"""Set up a fleet's namespace: check that it has what the pods need, and create, update or delete its schedule.

What the operator may not read is assumed to exist.
"""

from collections.abc import Sequence
from http import HTTPStatus

from requorum.base.errors import RequorumError, UsageError
from requorum.features.fleet.engine import Task
from requorum.features.fleet.jobs import manifests, protocol
from requorum.features.fleet.jobs.client import Api, Ignoring, Object, Target, in_parallel, selector
from requorum.features.fleet.model import Cluster, Fleet, key_of


def require(api: Api) -> None:
    """Raise UsageError if the namespace is missing. Lists would otherwise make it look empty."""
    if api.lacks("Namespace", api.namespace):
        raise UsageError(
            f"the management cluster has no namespace {api.namespace}",
            hint=f"check --context and --namespace; for a new setup, run `{api.kubectl('create', 'namespace', api.namespace)}`",
        )


def prepare(api: Api, fleet: Fleet) -> None:
    """Create the ServiceAccount and its Role if they are missing. Raises UsageError for a missing Secret or image."""
    manifests.require_image(fleet)
    settings = fleet.kubernetes
    for name, kind, *sources in (
        (settings.ssh_secret, "generic", "--from-file=ssh-privatekey=KEY", "--from-file=known_hosts=FILE"),
        (settings.env_secret, "generic", "--from-env-file=FILE"),
        (settings.files_secret, "generic", "--from-file=DIR"),
        (settings.image_pull_secret, "docker-registry", "--from-file=.dockerconfigjson=FILE"),
    ):
        if name and api.lacks("Secret", name):
            raise UsageError(
                f"the namespace {api.namespace} has no Secret {name}",
                hint=f"create it with `{api.kubectl('create', 'secret', kind, name, *sources)}`",
            )
    for manifest in manifests.base(fleet):
        if api.lacks(manifest["kind"], manifest["metadata"]["name"]):
            api.create(manifest)


def apply_schedule(
    fleet: Fleet, clusters: Sequence[Cluster], target: Target, *, remove: bool, skipped: manifests.Skipped
) -> list[str]:
    """Schedule the checks, backups and archives of ``clusters``, or ``remove`` them. Return a line for each object.

    The objects of clusters that left the fleet are deleted if the whole fleet is selected. One that cannot be built is
    reported to ``skipped``, and any earlier version of it is kept.
    """
    kept: set[str] = set()

    def skip(task: Task, err: RequorumError) -> None:
        kept.add(protocol.cron_name(fleet.name, task.cluster.name, task.operation))
        skipped(task, err)

    wanted = [] if remove else manifests.scheduled(fleet, clusters, skip)
    kept.update(item["metadata"]["name"] for item in wanted)
    selected, whole = {key_of(cluster.name) for cluster in clusters}, len(clusters) == len(fleet.clusters)
    with Api(target, fleet.kubernetes.namespace) as api:
        require(api)
        if wanted:
            prepare(api, fleet)
        existing = _list(api, fleet, "CronJob")
        with Ignoring(HTTPStatus.FORBIDDEN):  # a fleet without archives needs no access to Deployments
            existing |= _list(api, fleet, "Deployment")
        wanted.sort(key=lambda item: item["kind"])  # a forbidden Deployment must not hold up a CronJob
        try:
            lines = [*in_parallel(lambda item: _update(api, item, existing), wanted)]
            for (kind, name), metadata in existing.items():
                if name not in kept and (whole or metadata["labels"].get(protocol.CLUSTER) in selected):
                    api.delete(kind, name)
                    lines.append(f"{kind.lower()}/{name} deleted")
        except RequorumError as err:
            err.changed = "some CronJobs and Deployments may have been changed; the same command completes the rest"
            raise
    return lines


def _list(api: Api, fleet: Fleet, kind: str) -> dict[tuple[str, str], Object]:
    """Return the metadata of a fleet's objects, by kind and name."""
    found = api.list(kind, selector(protocol.labels(fleet.name)))
    return {(kind, item["metadata"]["name"]): item["metadata"] for item in found}


def _update(api: Api, manifest: Object, existing: dict[tuple[str, str], Object]) -> str:
    applied = api.apply(manifest)
    kind, name = manifest["kind"], manifest["metadata"]["name"]
    if (kind, name) not in existing:
        return f"{kind.lower()}/{name} created"
    change = "unchanged" if existing[kind, name]["generation"] == applied["metadata"]["generation"] else "configured"
    return f"{kind.lower()}/{name} {change}{', but suspended' if applied['spec'].get('suspend') else ''}"
