# Durably rename a temporary file, if all of it arrived.
# Arguments: PARTIAL TARGET SIZE
size=$(wc -c < "$1") || exit 1
[ "$((size))" = "$3" ] || { echo "only $size of $3 bytes arrived" >&2; exit 1; }
[ ! -d "$2" ] || { echo "Is a directory" >&2; exit 1; }
sync "$1" && mv -f "$1" "$2" && sync "${2%/*}/"
