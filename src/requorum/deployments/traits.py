"""What differs between the kinds of deployment, as plain values that the verdict and the plans may read.

Each kind states its own in the ``traits`` property of its deployment type. The defaults describe an etcd that runs
directly on its host, so a kind names only what is special about it, and a new trait changes no other kind.
"""

from __future__ import annotations

from dataclasses import dataclass

from requorum.hosts.workload_target import Target


@dataclass(frozen=True, slots=True, kw_only=True)
class Traits:
    """The traits of one member's deployment. An empty value means that the member has no such thing.

    How etcd starts:

    - ``needs_kubelet``: whether the host's kubelet starts etcd, so that a fault of kubelet keeps the member down
    - ``handed_back``: whether a run starts etcd itself, and then returns the member to a controller, which starts it
      again in its own time
    - ``manual_start``: the command with which an operator starts etcd, if nothing else does; its output goes to ``log``
    - ``listening_units``: the units whose processes may hold etcd's ports without being in its way

    Where its settings are:

    - ``fixed_settings``: whether etcd always starts with the settings of its installer, even during a run
    - ``definition``: the file on the host that defines etcd's container, with its limits and probes
    - ``manifest``: etcd's file among the control plane's manifests, which kubeadm may have written and can repair

    What it runs in:

    - ``pod``, ``runtime_socket``: the pod that keeps running when kubelet stops, and the runtime that can stop it
    - ``node``, ``node_ip``: the Kubernetes node that the pod belongs to, and its configured address
    - ``container``, ``engine``: the container that is kept between starts, and the client that stops, starts and
      updates it
    - ``target``: the pod or container that takes the place of a host
    - ``url_has_host_name``: whether the members' URLs differ only in their first label, which is the host's name
    - ``scaled_down_to``: the replica count, if it leaves the member out
    - ``missing_claim``: the claim for the data dir, if it was deleted or has no volume
    """

    needs_kubelet: bool = False
    handed_back: bool = False
    manual_start: tuple[str, ...] = ()
    log: str = ""
    listening_units: tuple[str, ...] = ()
    fixed_settings: bool = False
    definition: str = ""
    manifest: str = ""
    pod: str = ""
    runtime_socket: str = ""
    node: str = ""
    node_ip: str = ""
    container: str = ""
    engine: str = ""
    target: Target | None = None
    url_has_host_name: bool = False
    scaled_down_to: int | None = None
    missing_claim: str = ""
