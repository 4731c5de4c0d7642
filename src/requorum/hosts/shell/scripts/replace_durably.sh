# Mirrors files.replace_durably.
# Arguments: SOURCE TARGET
[ "$1" -ef "$2" ] && exit 0
mv -fT -- "$1" "$2" && sync "${2%/*}" "${1%/*}"
