# Start the temporary etcd, wait until it has applied its WAL, and stop it. Finishes even if the connection drops.
# Arguments: SERVER_LOG ETCDCTL SOCKET_NAME AUTH_ERROR ETCD_COMMAND...
log=$1 etcdctl=$2 socket=$3 auth_error=$4
shift 4
sockets=$(mktemp -d /tmp/requorum-XXXXXXXX) && cd "$sockets" || exit 1
trap 'rm -rf -- "$sockets"' EXIT
"$@" > "$log" 2>&1 &
etcd=$!
# If memory runs out, the kernel must kill this etcd and not a member on the same host.
{ echo 1000 > "/proc/$etcd/oom_score_adj"; } 2>/dev/null
trap 'kill -KILL "$etcd"; exit 1' TERM HUP
while kill -0 "$etcd" 2>/dev/null; do
    if [ -S "$socket" ]; then
        # A linearizable read waits until every committed entry is applied. etcd checks credentials only after that
        # wait (Range in etcdserver/v3_server.go), so an authentication error also shows that the WAL is applied.
        response=$("$etcdctl" "--endpoints=unix://$socket" get health 2>&1) && response=ready
        case "$response" in ready | *"$auth_error"*)
            kill -TERM "$etcd"
            wait "$etcd"
            exit 0
            ;;
        esac
    fi
    sleep 0.05
done
exit 1
