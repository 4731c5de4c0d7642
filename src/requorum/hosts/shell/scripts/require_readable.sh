# Exit with 44 if the file or directory $1 is missing, or with 49 if it is not readable.
. hosts/shell/scripts/require_existing.sh
[ -r "$1" ] && { [ ! -d "$1" ] || [ -x "$1" ]; } || exit 49
