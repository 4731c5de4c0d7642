# Mirrors hook_process.run_locally. Prints the end of the hook's output, then a line with its exit status.
# Arguments: SECONDS GRACE_SECONDS MAX_OUTPUT_BYTES COMMAND...; $0 is the hook's token.

# A later run would wait for every process that carries the session tag.
unset REQUORUM_SESSION
limit=$1 grace=$2 max_output=$3
shift 3
[ ! -r /etc/kubernetes/admin.conf ] || export KUBECONFIG=/etc/kubernetes/admin.conf
{
    # timeout(1) leads a new process group. It exits with the hook, so the rest of the group must be killed here.
    REQUORUM_HOOK_ID=$0 timeout -k "$grace" "$limit" "$@" 2>&1 &
    group=$!
    wait "$group"
    status=$?
    kill -s KILL -- "-$group"
    printf '\n%s' "$status"
} 2>/dev/null | tail -c "$max_output"
