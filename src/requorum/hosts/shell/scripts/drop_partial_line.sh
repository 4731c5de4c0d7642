# Create the file $1 if needed, and remove an incomplete last line. Sets complete_size to the remaining size.
umask 077
[ -e "$1" ] || : > "$1" || exit 1
size=$(stat -c %s -- "$1")
complete_size=$(head -n "$(wc -l < "$1")" -- "$1" | wc -c)
[ "$size" = "$complete_size" ] || truncate -s "$complete_size" -- "$1" || exit 1
