# Create and print a private directory that is removed when its owner exits. Also remove those that a power cut left.
# Arguments: PARENT OWNER_PID, which is empty for the calling process
owner=${2:-$PPID}
set -- "$1"
. runs/workbench/scripts/clear_scratch.sh
directory=$(mktemp -d "$1/.requorum-trial-$owner-$(start_time "$owner").XXXXXXXX") || exit 1
(
    trap '' HUP
    while [ -d "$directory" ] && is_running "$owner"; do sleep 0.2; done
    rm -rf -- "$directory" || { sleep 5 && rm -rf -- "$directory"; }
) </dev/null >/dev/null 2>&1 &
echo "$directory"
