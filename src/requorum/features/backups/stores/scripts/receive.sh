# Write standard input to a temporary file. A cut connection looks like the end of the input, so this publishes nothing.
# Arguments: PARTIAL
umask 077
make_dir() {
    [ -d "$1/" ] && return
    make_dir "${1%/*}" && mkdir -p "$1" && sync "${1%/*}/"
}
# A concurrent delete may remove a directory while it is empty.
tries=0
until make_dir "${1%/*}" && true > "$1"; do
    tries=$((tries + 1))
    [ "$tries" -lt 10 ] || exit 1
done
cat > "$1" || exit 1
