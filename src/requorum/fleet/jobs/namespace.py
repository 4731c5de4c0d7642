"""Check that the namespace has what the pods need. What the operator may not read is assumed to exist."""

from requorum.errors import UsageError
from requorum.fleet.jobs import manifests
from requorum.fleet.jobs.client import Api
from requorum.fleet.model import Fleet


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
