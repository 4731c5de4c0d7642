# Mirrors net.probe_port. Succeeds if the port accepts a connection.
# Arguments: HOST PORT SECONDS
# shellcheck disable=SC2016 # bash expands these arguments
exec timeout "$3" bash -c 'exec 3<>"/dev/tcp/$0/$1"' "$1" "$2" 2>/dev/null
