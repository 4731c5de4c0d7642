# Mirrors files.make_dir.
# Arguments: PATH MODE
[ -d "$1" ] && exit 0
umask 077
# shellcheck disable=SC2174 # the umask covers the parent directories
mkdir -p -m "$2" -- "$1" && sync "${1%/*}"
