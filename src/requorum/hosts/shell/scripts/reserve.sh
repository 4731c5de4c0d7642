# Mirrors append_only.reserve.
# Arguments: PATH BYTES
. hosts/shell/scripts/drop_partial_line.sh
command -v fallocate >/dev/null || exit 0
fallocate -n -l "$2" -- "$1" 2>&1
