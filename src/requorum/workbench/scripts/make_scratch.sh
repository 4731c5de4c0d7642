# Create and print a private directory that is removed when its owner exits. Also remove those that a power cut left.
# Arguments: PARENT OWNER_PID, which is empty for the calling process
owner=${2:-$PPID}
is_running() {
    kill -0 "$1" 2>/dev/null && ! grep -qs '^State:.Z' "/proc/$1/status"
}
for old in "$1"/.requorum-trial-*-*; do
    pid=${old##*/.requorum-trial-}
    is_running "${pid%%-*}" || find "$old" -prune -user "$(id -u)" -exec rm -rf -- {} + 2>/dev/null
done
directory=$(mktemp -d "$1/.requorum-trial-$owner-XXXXXXXX") || exit 1
(
    trap '' HUP
    while [ -d "$directory" ] && is_running "$owner"; do sleep 0.2; done
    rm -rf -- "$directory" || { sleep 5 && rm -rf -- "$directory"; }
) </dev/null >/dev/null 2>&1 &
echo "$directory"
