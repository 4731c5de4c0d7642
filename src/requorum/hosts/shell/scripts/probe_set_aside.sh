# Mirrors member_files.probe_set_aside. Prints the reason if the probe fails.
# Arguments: DIRECTORY ASIDE_DIRECTORY BYTES
# shellcheck disable=SC2174 # only the last directory must be private
directory=$1
while [ ! -d "$directory" ]; do
    directory=${directory%/*}
    directory=${directory:-/}
done
source="$directory/.requorum-trial"
target="$2/.trial"

mount_point() { df --output=target -- "$1" | tail -n 1; }

probe() {
    mkdir -p -m 0700 -- "$2" && : > "$source" || return
    if [ "$(mount_point "$directory")" != "$(mount_point "$2")" ]; then
        rm -f -- "$source"
        echo "$2 and $directory are on different file systems, so files cannot be set aside by renaming them"
        return 1
    fi
    mv -fT -- "$source" "$target" || return
    [ "$3" = 0 ] || fallocate -l "$3" -- "$target"
}

reason=$(probe "$@" 2>&1) || echo "$reason"
rm -f -- "$target"
rmdir -- "$2" 2>/dev/null
exit 0
