# Mirrors disk_layout.read_layout. Prints five lines for each directory, then the number of 512-byte blocks in use,
# then the first etcd file that is a symlink, if any.
# Arguments: DATA_DIR MEMBER_DIR SNAP_DIR WAL_DIR NAME_REGEX
for directory in "$1" "$2" "$3" "$4"; do
    real=$(readlink -m -- "$directory")
    nearest=$real
    while [ ! -e "$nearest" ]; do
        nearest=${nearest%/*}
        nearest=${nearest:-/}
    done
    mount=$(df --output=target -- "$nearest" | tail -n 1)
    device=$(stat -c %d -- "$nearest")
    root=no linked=no problem=
    if [ "$nearest" = "$real" ] && { [ "$mount" = "$real" ] || [ "$device" != "$(stat -c %d -- "${real%/*}/")" ]; }; then
        root=yes
    fi
    [ -L "$directory" ] && linked=yes
    [ -L "$directory" ] && [ ! -d "$directory" ] && problem=broken-link
    [ -d "$real" ] && [ ! -w "$real" ] && problem=read-only
    printf '%s\n' "$real" "$device $mount" "$root" "$linked" "$problem"
done
find "$3/" "$4/" -maxdepth 1 -type f -printf '%b\n' 2>/dev/null | {
    used=0
    while read -r blocks; do used=$((used + blocks)); done
    echo "$used"
}
find "$3/" "$4/" -maxdepth 1 -type l -regextype posix-extended -regex ".*/$5" 2>/dev/null | head -n 1
