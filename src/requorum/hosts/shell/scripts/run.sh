# Mirrors commands.run. Standard input is passed on only if KEEP_INPUT is not empty.
# Arguments: DIRECTORY SECONDS KEEP_INPUT NAME=VALUE... COMMAND...
cd "$1" || exit 126
limit=$2
[ "$3" ] || exec </dev/null
shift 3
exec env -i "REQUORUM_SESSION=$REQUORUM_SESSION" timeout -k 5 "$limit" env "$@"
