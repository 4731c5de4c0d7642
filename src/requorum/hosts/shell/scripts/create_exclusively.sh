# Mirrors files.create_exclusively. Reads the content from standard input, and prints "yes" or "no".
# Arguments: PATH
umask 077
part="${1%/*}/.${1##*/}.$$.part"
cat > "$part" && sync "$part"
if ln -- "$part" "$1" 2>/dev/null; then created=yes; else created=no; fi
rm -f -- "$part"
sync "${1%/*}"
echo "$created"
