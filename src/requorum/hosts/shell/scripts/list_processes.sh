# Mirrors processes.list_processes. Prints "PID IN_HOST_NETWORK ARGUMENTS" lines.
# Byte 0x1f ends each argument, and byte 0x1e replaces a newline within one.
host_network=$(readlink /proc/1/ns/net)
for process in /proc/[0-9]*; do
    cmdline=$(tr '\000\n' '\037\036' < "$process/cmdline" 2>/dev/null) && [ "$cmdline" ] || continue
    [ "$(readlink "$process/ns/net")" = "$host_network" ] && on_host=1 || on_host=0
    printf '%s %s %s\n' "${process#/proc/}" "$on_host" "$cmdline"
done
exit 0
