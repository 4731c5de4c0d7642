# Mirrors files.write_durably. Reads the content from standard input.
# Arguments: PATH MODE
umask 077
part="${1%/*}/.${1##*/}.part"
cat > "$part" && chmod "$2" "$part" && sync "$part" && mv -f -- "$part" "$1" && sync "${1%/*}"
