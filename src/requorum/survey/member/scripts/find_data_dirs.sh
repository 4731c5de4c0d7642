# Print the `member/snap` and `member/wal` directories in the usual places. Stop after $1 seconds.
timeout "$1" find -H /var/lib/*etcd* /etcd* /var/lib /var/snap /var/*etcd* /data* /srv /opt /mnt /usr/local /home /root \
    -maxdepth 6 \( -name '*.requorum' -o -name 'overlay*' -o -name containerd -o -name kubelet \) -prune \
    -o -type d \( -path '*/member/snap' -o -path '*/member/wal' \) -print 2>/dev/null
exit 0
