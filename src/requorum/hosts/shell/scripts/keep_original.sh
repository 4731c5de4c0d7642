# Mirrors files.keep_original.
# Arguments: PATH RUN
original="$1.requorum-$2"
[ -e "$1" ] && [ ! -e "$original" ] || exit 0
ln -P -- "$1" "$original" && sync "${1%/*}"
