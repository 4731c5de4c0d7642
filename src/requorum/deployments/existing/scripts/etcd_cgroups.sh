# Print the cgroups of every etcd process. Those of a container contain its ID.
grep -lsx etcd /proc/[0-9]*/comm | while read -r comm; do
    cat "${comm%comm}cgroup" || :
done
