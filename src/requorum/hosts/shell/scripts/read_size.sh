# Mirrors files.read_size.
# Arguments: PATH
. hosts/shell/scripts/require_existing.sh
stat -c %s -- "$1"
