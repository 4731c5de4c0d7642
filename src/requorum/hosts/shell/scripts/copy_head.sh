# Mirrors files.copy_head.
# Arguments: SOURCE TARGET BYTES
. hosts/shell/scripts/require_readable.sh
[ ! -e "$2" ] && [ ! -L "$2" ] || exit 45
umask 077
cp --reflink=auto -- "$1" "$2" && chmod 600 -- "$2" && truncate -s "<$3" -- "$2"
