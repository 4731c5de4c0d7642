# Mirrors files.extend.
# Arguments: PATH BYTES
[ -f "$1" ] || exit 44
error=$(LC_ALL=C fallocate -l "$2" -- "$1" 2>&1) && exit 0
case $error in *"No space"* | *"quota"*) echo "$error" >&2 && exit 1 ;; esac
truncate -s ">$2" -- "$1"
