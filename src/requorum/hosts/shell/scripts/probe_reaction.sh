# Mirrors net.probe_reaction. Prints "connected", and then "reacted" if the server responds or closes the connection.
# Arguments: HOST PORT SECONDS
# shellcheck disable=SC2016 # bash expands these arguments
exec timeout "$3" bash -c '
    trap "" PIPE
    exec 3<>"/dev/tcp/$0/$1" || exit
    echo connected
    printf "GET /version HTTP/1.0\r\nHost: localhost\r\n\r\n" >&3
    read -r -n 1 <&3
    echo reacted
' "$1" "$2" 2>/dev/null
