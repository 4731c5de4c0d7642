# Mirrors files.remove_created.
# Arguments: PATH
rm -rf --one-file-system -- "$1" || exit 1
[ -d "${1%/*}" ] && sync "${1%/*}"
exit 0
