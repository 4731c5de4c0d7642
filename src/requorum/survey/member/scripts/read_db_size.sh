# Print the size of the file $1 in bytes. Fail if it is unreadable.
. hosts/shell/scripts/require_readable.sh
stat -L -c %s -- "$1"
