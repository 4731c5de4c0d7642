# Mirrors files.write_with_metadata. Reads the content from standard input.
# Arguments: PATH REFERENCE
part="${1%/*}/.${1##*/}.part"
rm -f -- "$part"
cp -a -- "$2" "$part" && cat > "$part" && sync "$part" && mv -f -- "$part" "$1" && sync "${1%/*}"
