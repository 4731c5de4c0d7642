# Keep the session tag visible in /proc while the connection's main process runs.
# Arguments: PID
unset REQUORUM_SESSION
# If this process is killed, end the connection too. Otherwise it would keep working without holding its lock.
trap 'kill "$1"; exit' TERM
ticks=0
while [ -e "/proc/$1/fd/0" ]; do
    # Like the agent, send a keepalive every 10 seconds. The subshell takes any SIGPIPE.
    ticks=$(((ticks + 1) % 50))
    [ "$ticks" = 0 ] && [ -p "/proc/$1/fd/9" ] && (echo >> "/proc/$1/fd/9")
    sleep 0.2
done
