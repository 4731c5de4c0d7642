# Print a tar archive of the files in directory $1 whose names match the pattern $2 or $3.
. hosts/shell/scripts/require_readable.sh
cd "$1" || exit 1
# Follow symlinks, as etcd does. A broken one (-type l) makes tar fail, because skipping it would hide a WAL segment.
find -L . -maxdepth 1 \( -name "$2" -o -name "$3" \) \( -type f -o -type l \) -print0 |
    tar --null --dereference --hard-dereference -T - -S -cf -
