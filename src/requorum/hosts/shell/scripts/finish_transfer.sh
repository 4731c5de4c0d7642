# Mirrors files.finish_transfer. Prints "yes" or "no".
# Arguments: PARTIAL_FILE TARGET SHA256
[ "$(sha256sum -- "$1" | cut -d" " -f1)" = "$3" ] || { rm -f -- "$1"; echo no; exit 0; }
chmod 600 "$1" && sync "$1" && mv -f -- "$1" "$2" && sync "${2%/*}" && echo yes
