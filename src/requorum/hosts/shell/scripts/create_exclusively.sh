# Mirrors files.create_exclusively. Reads the content from standard input, and prints "yes" or "no".
# Arguments: PATH
umask 077
part="${1%/*}/.${1##*/}.$$.part"
{ cat > "$part" && sync "$part"; } || { rm -f -- "$part"; exit 1; }
if ln -T -- "$part" "$1"; then
    rm -f -- "$part"
    sync "${1%/*}/" && echo yes
else
    rm -f -- "$part"
    [ -e "$1" ] || [ -L "$1" ] || exit 1
    echo no
fi
