# Keep the session tag visible in /proc while the connection's main process runs.
# Arguments: PID
unset REQUORUM_SESSION
# If this process is killed, end the connection too. Otherwise it would keep working without holding its lock.
trap 'kill "$1"; exit' TERM
while [ -e "/proc/$1/fd/0" ]; do sleep 0.2; done
