# Print the pid of each process that is named like etcd and uses the host's network.
own=$(readlink /proc/self/ns/net)
grep -lsE '^etcd([-_]?v?[0-9].*)?$' /proc/[0-9]*/comm | while read -r comm; do
    pid=${comm#/proc/}
    pid=${pid%/comm}
    if [ "$(readlink "/proc/$pid/ns/net")" = "$own" ]; then echo "$pid"; fi
done
