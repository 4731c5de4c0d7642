# Print a regular file, or its first bytes.
# Arguments: PATH [BYTES]
if [ -e "$1" ] && [ ! -f "$1" ]; then
    echo "No such file or directory" >&2
    exit 1
fi
[ "$2" ] || exec cat "$1"
exec head -c "$2" "$1"
