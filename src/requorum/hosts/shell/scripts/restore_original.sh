# Mirrors files.restore_original.
# Arguments: PATH RUN
original="$1.requorum-$2"
[ -e "$original" ] || exit 0
mv -fT -- "$original" "$1" && sync "${1%/*}"
