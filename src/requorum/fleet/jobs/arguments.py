"""The command line and exit codes of ``requorum fleet job``, which every pod runs."""

from requorum.fleet.engine import Task
from requorum.fleet.model import Fleet

EXIT_RETRY = 1
EXIT_NO_RETRY = 4
"""The exit code that fails the Job at once, because another pod would get the same result."""
JOB_NAME_VARIABLE = "REQUORUM_JOB_NAME"
"""The environment variable that holds the name of the pod's Job."""


def escape(text: str) -> str:
    """Protect text from the kubelet, which expands ``$(NAME)`` and ``$$`` in arguments and environment variables."""
    return text.replace("$", "$$")


def to_args(fleet: Fleet, task: Task) -> list[str]:
    """Return the container's arguments. A task without a batch, as in a CronJob, uses the name of its Job."""
    options = {
        "fleet-name": fleet.name,
        "namespace": fleet.kubernetes.namespace,
        "name": task.cluster.name,
        "select": task.cluster.select,
        "batch": task.batch,
        "timeout": task.timeout,
        "wait": task.wait,
    }
    if task.approval:
        options |= {"digest": task.approval.digest, "approved-by": task.approval.by, "approved-at": task.approval.at}
    flags = [escape(f"--{name}={value}") for name, value in options.items() if value]
    if task.choices:
        flags += ["--replan", *map(escape, task.choices.args)]
    flags += map(escape, task.backup.args)
    switches = {"--verify": task.verify, "--management": task.cluster.management}
    return ["fleet", "job", task.operation, *flags, *(switch for switch, on in switches.items() if on)]


def value_of(args: list[str], option: str) -> str:
    """Return an option's value from the result of :func:`to_args`, or an empty string."""
    prefix = f"--{option}="
    return next((arg.removeprefix(prefix).replace("$$", "$") for arg in args if arg.startswith(prefix)), "")
