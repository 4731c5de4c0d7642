# Mirrors files.read_head. Exits with 46 if the path is not a regular file.
# Arguments: PATH BYTES
. hosts/shell/scripts/require_readable.sh
[ -f "$1" ] || exit 46
exec head -c "$2" -- "$1"
