# Mirrors flock.acquire. Wait for other connections to release the given paths.
# If one still holds a path after the timeout, print "PID AGE COMMAND" for one of its processes.
# Arguments: OWN_CONNECTION_ID SECONDS PATH_DIGESTS
deadline=$(($(date +%s) + $2))
while :; do
    holder=
    # shellcheck disable=SC2013 # these paths contain no spaces
    for process in $(grep -las REQUORUM_SESSION= /proc/[0-9]*/environ); do
        process=${process%/*}
        tag=$(tr '\000' '\n' 2>/dev/null < "$process/environ" | sed -n 's/^REQUORUM_SESSION=//p')
        case "$tag" in
            ""|"$1"|"$1":*) ;;
            *:*) for digest in $3; do case "${tag#*:}" in *"$digest"*) holder=$process;; esac; done;;
            *) holder=$process;;
        esac
    done
    [ "$holder" ] || exit 0
    # If the holder has exited since the scan, others may remain, so scan again.
    [ "$(date +%s)" -ge "$deadline" ] && started=$(stat -c %Y "$holder" 2>/dev/null) && break
    sleep 0.2
done
echo "${holder#/proc/} $(($(date +%s) - started)) $(tr '\000' ' ' < "$holder/cmdline")"
