# Start the temporary etcd, and print its key count and its hash at a revision, as one line of JSON each.
# Arguments: SERVER_LOG ETCDCTL SOCKET_NAME REVISION HASH_REVISION ETCD_COMMAND...
log=$1 etcdctl=$2 socket=$3 revision=$4 hash_revision=$5
shift 5
sockets=$(mktemp -d /tmp/requorum-XXXXXXXX) && cd "$sockets" && mkfifo alive || exit 1
# If memory runs out, the kernel must kill this etcd and not a member on the same host.
{ echo 1000 > /proc/self/oom_score_adj; } 2>/dev/null
# Only this shell writes to the pipe, so `cat` ends when the shell does, even by SIGKILL.
exec 3<> alive
exec 4< alive
(
    exec 3>&-
    trap '' HUP TERM
    "$@" > "$log" 2>&1 &
    echo $! > etcd.pid
    cat <&4
    kill -KILL $!
    read -r client < etcdctl.pid && kill -KILL "$client"
    wait
    rm -rf -- "$sockets"
) >/dev/null 2>&1 &
watchdog=$!
trap 'exec 3>&-; wait "$watchdog"' EXIT
pause() {
    if [ -s etcd.pid ] && read -r etcd < etcd.pid && ! kill -0 "$etcd" 2>/dev/null; then
        echo "the temporary etcd exited" >&2
        exit 1
    fi
    sleep 0.05
}
# etcdctl runs in the background, because it would keep waiting for an etcd that has crashed.
ctl() {
    "$etcdctl" "--endpoints=unix://$socket" --dial-timeout=30s --command-timeout=2h -w json "$@" 3>&- &
    echo $! > etcdctl.pid
    while kill -0 $! 2>/dev/null; do pause; done
    rm etcdctl.pid
    wait $!
}
until [ -S "$socket" ]; do pause; done
until ctl get health --keys-only >/dev/null; do pause; done
ctl get "" --from-key --keys-only --limit 1 --rev "$revision" && ctl endpoint hashkv --rev "$hash_revision"
