# Print a line with the etcd version of container $2 in engine $1. Only a running container can be asked directly.
"$1" logs "$2" 2>&1 | grep -aoE -m1 '("etcd-version":"|etcd Version: )3\.[0-9]+\.[0-9]+' ||
    "$1" exec "$2" etcd --version
