# Remove the scratch directories whose owner is gone. After a power cut, another process may have the owner's PID.
# Arguments: PARENT...
is_running() {
    kill -0 "$1" 2>/dev/null && ! grep -qs '^State:.Z' "/proc/$1/status"
}
start_time() {
    sed 's/.*) //' "/proc/$1/stat" 2>/dev/null | cut -d ' ' -f 20
}
for parent; do
    for old in "$parent"/.requorum-trial-*-*; do
        [ -d "$old" ] || continue
        name=${old##*/.requorum-trial-}
        pid=${name%%-*}
        is_running "$pid" && [ "${name%.*}" = "$pid-$(start_time "$pid")" ] && continue
        find "$old" -prune -user "$(id -u)" -exec rm -rf -- {} + 2>/dev/null
    done
done
