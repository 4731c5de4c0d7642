# Mirrors files.write_at. Reads the content from standard input.
# Arguments: PATH OFFSET
[ -f "$1" ] || exit 44
dd "of=$1" bs=65536 "seek=$2" oflag=seek_bytes conv=notrunc status=none
