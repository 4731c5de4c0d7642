# Mirrors files.rename_durably. Exits with 45 if the target exists, or with 44 if the source is missing.
# Arguments: SOURCE TARGET
[ -e "$2" ] || [ -L "$2" ] && exit 45
[ -e "$1" ] || [ -L "$1" ] || exit 44
mv -nT -- "$1" "$2" && { [ ! -e "$1" ] || exit 1; } && sync "${2%/*}" "${1%/*}"
