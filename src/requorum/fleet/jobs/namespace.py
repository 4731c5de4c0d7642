"""Set up a fleet's namespace: check that it has what the pods need, and create, update or delete its CronJobs.

What the operator may not read is assumed to exist.
"""

from collections.abc import Sequence

from requorum.errors import RequorumError, UsageError
from requorum.fleet.jobs import manifests, protocol
from requorum.fleet.jobs.client import Api, Object, Target, in_parallel, selector
from requorum.fleet.model import Cluster, Fleet, key_of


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
    """Schedule the checks and backups of ``clusters``, or ``remove`` them. Return a line for each CronJob.

    The CronJobs of clusters that left the fleet are deleted if the whole fleet is selected. A CronJob that cannot be
    built is reported to ``skipped``, and any earlier version of it is kept.
    """
    wanted = [] if remove else manifests.scheduled(fleet, clusters, skipped)
    with Api(target, fleet.kubernetes.namespace) as api:
        require(api)
        if wanted:
            prepare(api, fleet)
        found = api.list("CronJob", selector(protocol.labels(fleet.name)))
        existing = {cron_job["metadata"]["name"]: cron_job["metadata"] for cron_job in found}
        try:
            lines = [*in_parallel(lambda cron_job: _update(api, cron_job, existing), wanted)]
            for name in _obsolete(fleet, clusters, existing, remove=remove):
                api.delete("CronJob", name)
                lines.append(f"cronjob/{name} deleted")
        except RequorumError as err:
            err.changed = "some CronJobs may have been changed; the same command completes the rest"
            raise
    return lines


def _update(api: Api, cron_job: Object, existing: dict[str, Object]) -> str:
    applied = api.apply(cron_job)
    name, generation = applied["metadata"]["name"], applied["metadata"]["generation"]
    if name not in existing:
        return f"cronjob/{name} created"
    change = "unchanged" if existing[name]["generation"] == generation else "configured"
    return f"cronjob/{name} {change}{', but suspended' if applied['spec'].get('suspend') else ''}"


def _obsolete(fleet: Fleet, clusters: Sequence[Cluster], existing: dict[str, Object], *, remove: bool) -> list[str]:
    periods = {} if remove else {"check": fleet.check_every, "backup": fleet.backup_every}
    selected = {key_of(cluster.name) for cluster in clusters}

    def is_obsolete(labels: dict[str, str]) -> bool:
        if labels.get(protocol.CLUSTER) in selected:
            return not periods.get(labels.get(protocol.OPERATION, ""))
        return len(clusters) == len(fleet.clusters)

    return [name for name, metadata in existing.items() if is_obsolete(metadata["labels"])]
