"""Build the printed command that stops Kubernetes containers with containerd's ``ctr``."""

from requorum.base.shell.shellwords import PIPE, Line, join, line

CTR = ("ctr", "-n", "k8s.io")
_GRACE_SECONDS = 30
"""kubelet's default time between SIGTERM and SIGKILL."""


def stop_containers(socket: str, selector: str) -> Line:
    """Return a command that stops the containers that match ``selector``, but no sandbox, and waits for them.

    The command fails if a container is still there 10 s after SIGKILL. Containers that have already exited are no error.
    """
    ctr = (*CTR, f"--address={socket}")
    # ctr only sends a signal, and etcd can take seconds to exit. Only "not found" shows that it has: any other error,
    # such as a timeout, says nothing about the container.
    stop = (
        f"for i in $(seq {_GRACE_SECONDS + 10}); do "
        f'{join(ctr)} tasks kill -s $((i > {_GRACE_SECONDS} ? 9 : 15)) "$0" 2>&1 | grep -q "not found" && exit; sleep 1; '
        'done; echo "container $0 did not stop" >&2; exit 1'
    )
    selector += ',labels."io.cri-containerd.kind"==container'
    return line(*ctr, "containers", "list", "--quiet", selector, PIPE, "xargs", "-r", "-n1", "sh", "-c", stop)
