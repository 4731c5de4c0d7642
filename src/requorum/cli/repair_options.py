"""The options with which ``recover`` and ``plan`` repair a kubeadm host."""

import click

renew_certificates = click.option(
    "--renew-certificates",
    is_flag=True,
    help="On kubeadm hosts, first renew the certificates of etcd, the control plane, the kubeconfigs and kubelet. "
    "No CA is replaced. If one of them has expired, even a serving etcd is stopped for this.",
)
change_address = click.option(
    "--change-address",
    metavar="HOST=NEW_IP",
    multiple=True,
    help="First move this kubeadm control plane host to its new address, in the manifests, certificates, kubeconfigs, "
    "member list and ConfigMaps. Even a serving etcd is stopped for this. Can be repeated.",
)
repair_files = click.option(
    "--repair-files",
    is_flag=True,
    help="First rebuild the damaged files of kubelet and containerd: checkpoints, dbs and unpacked images. The old files "
    "are kept, and no registry is needed. Even a serving etcd is stopped for this.",
)
