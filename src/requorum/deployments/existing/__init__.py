"""etcd in a Docker or Podman container that its installer created once, as RKE1 and kolla-ansible do."""
