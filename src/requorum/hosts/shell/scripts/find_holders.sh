# Mirrors processes.find_holders, but finds only files that are open for writing. Prints "PID COMMAND" lines.
# Arguments: DIRECTORY...

# Replace each argument with the resolved paths of that directory and of etcd's subdirectories.
for directory in "$@"; do
    for suffix in "" /member /member/snap /member/wal; do set -- "$@" "$(readlink -m -- "$directory$suffix")"; done
    shift
done
for process in /proc/[0-9]*; do
    # One readlink call rules out most processes. If it prints nothing, check each descriptor anyway.
    targets=$(readlink "$process"/fd/* 2>/dev/null)
    match=
    for directory in "$@"; do case "$targets" in ""|*"$directory"/*) match=1;; esac; done
    [ "$match" ] || continue
    for fd in "$process"/fd/*; do
        [ -h "$fd" ] || continue
        target=$(readlink "$fd" 2>/dev/null) || continue
        match=
        for directory in "$@"; do case "$target" in "$directory"/*) match=1;; esac; done
        [ "$match" ] || continue
        # The last octal digit of the flags is 1 for O_WRONLY and 2 for O_RDWR.
        access=$(sed -n 's/^flags:.*\(.\)$/\1/p' "$process/fdinfo/${fd##*/}" 2>/dev/null)
        case "$access" in 1|2) ;; *) continue;; esac
        cmdline=$(tr '\000\n' '  ' < "$process/cmdline")
        [ "$cmdline" ] || cmdline=$(cat "$process/comm" 2>/dev/null)
        printf '%s %s\n' "${process#/proc/}" "$cmdline"
        break
    done
done
exit 0
