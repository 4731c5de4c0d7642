"""The advice for a member in a pod or container, which has no host to log in to."""

from requorum.base.messages.hint import Hint
from requorum.base.messages.suggestion import on_host
from requorum.base.shell.shellwords import join
from requorum.deployments.advice import Advice
from requorum.hosts.workload_target import Target
from requorum.hosts.workloads.kubectl import Kubectl


def for_target(target: Target, scaled_to: int | None = None) -> Advice:
    """Return the advice for a pod or container.

    ``scaled_to`` is the replica count of a StatefulSet that has been scaled down past the pod.
    """
    if not target.statefulset:
        return Advice(
            has_host=False,
            restart=(target.engine or "docker", "restart", target.name),
            gain_access="give them to the container's user on the file server, which denies the engine's root",
            explain_settings="do not change or recreate the container until you have a copy of its data",
            correct_settings="correct the setting, and create the container again without starting it, but only if "
            "its data is on a named volume or a host path",
            settings_in="the Compose file or the command that creates the container",
            issuer="use the tool that issued it, and then restart the container",
            free_space="free up space on the engine's host, but prune no volume or container",
            start_afresh="create the container again with a new volume",
        )
    kubectl = Kubectl(target.statefulset.partition("/")[0], target.context, target.kubeconfig)
    restart = (*kubectl.argv, "delete", "pod", target.name)
    delete = on_host("", join(restart), purpose="restart the pod", can_lose_data=True)
    start = restart
    if scaled_to is not None:  # it has no pod; add one at a time
        name = target.statefulset.partition("/")[2]
        start = (*kubectl.argv, "scale", f"statefulset/{name}", f"--replicas={scaled_to + 1}")
    return Advice(
        has_host=False,
        restart=start,
        gain_access="set the pod's fsGroup to the member's group, so that kubelet corrects the volume's owners",
        explain_settings="do not delete the pod's claim",
        correct_settings=Hint(
            "correct the setting in the chart's values, upgrade the release, and run ",
            delete.when("if the pod keeps the old setting after the upgrade"),
            " if that pod keeps the old setting",
        ),
        settings_in="the chart's values or the manifest",
        issuer="renew its Secret with the chart or controller that issued it, and then restart the pods one at a time",
        free_space="expand the member's claim",
        start_afresh="delete the member's claim and pod",
    )
