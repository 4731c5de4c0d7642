# Mirrors cleanup.remove_run. Prints the files that are kept.
# Arguments: RUN_DIRECTORY DATA_DIR WAL_DIR TREE_NAMES FILE_REGEX DIRECTORY_REGEX WAL_REGEX
data_dir=$2 wal_dir=$3 trees=$4 file_regex=$5 directory_regex=$6 wal_regex=$7

# Remove each file below $1 that has a separate, identical copy at the same relative path below $2.
# A symlinked directory below $2 can lead back to the file itself, which is then the only copy.
remove_duplicates() {
    find "$1" -type f -exec sh -c '
        for file; do
            other="$0/${file#*/}"
            [ -f "$other" ] && [ ! -L "$other" ] && [ ! "$file" -ef "$other" ] || continue
            ! cmp -s -- "$file" "$other" || rm -f -- "$file"
        done' "$2" {} +
}

[ -L "$1" ] && { rm -f -- "$1"; exit 0; }
cd -- "$1" 2>/dev/null || exit 0
for entry in * .[!.]* ..?*; do
    [ -e "$entry" ] || [ -L "$entry" ] || continue
    for tree in $trees; do
        [ "${entry%-wal}" = "$tree" ] && [ -d "$entry" ] && [ ! -L "$entry" ] && continue 2
    done
    rm -rf --one-file-system -- "$entry" || exit 1
done
for tree in $trees; do
    if [ -d "$tree" ]; then
        find "$tree" -regextype posix-extended ! -type d -regex "$tree/$file_regex" -delete || exit 1
        find "$tree" -regextype posix-extended -type l -regex "$tree/$directory_regex" -delete || exit 1
        remove_duplicates "$tree" "$data_dir"
    fi
    if [ -d "$tree-wal" ]; then
        find "$tree-wal" -regextype posix-extended ! -type d -regex "$tree-wal/$wal_regex" -delete || exit 1
        remove_duplicates "$tree-wal" "$wal_dir"
    fi
done
find . -mindepth 1 -depth -type d -empty -delete
find "$PWD" ! -type d
run_directory=$PWD
cd ..
rmdir -- "$run_directory" 2>/dev/null
sync .
exit 0
