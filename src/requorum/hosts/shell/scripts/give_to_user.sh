# Mirrors ownership.give_to_user.
# Arguments: DATA_DIR WAL_DIR USER
case "$3" in
    *[!0-9]*) owner=$3:$(id -g "$3" 2>/dev/null) || exit 0;;
    *) owner=$3;;
esac
for path in "$1" "$1/member" "$1/member/snap" "$2"; do
    [ -d "$path" ] || continue
    chown -- "$owner" "$path/." && chmod u+rwx -- "$path/." || exit 1
done
for path in "$1/member/snap/db" "$1"/member/snap/*.snap "$2"/*.wal; do
    [ -f "$path" ] && [ ! -L "$path" ] || continue
    chown -- "$owner" "$path" && chmod u+rw -- "$path" || exit 1
done
