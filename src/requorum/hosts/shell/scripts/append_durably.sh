# Mirrors append_only.append_durably. Reads the lines from standard input.
# Prints "yes", or "no" if the parent directory is missing.
# Arguments: PATH
[ -d "${1%/*}" ] || { echo no; exit 0; }
. hosts/shell/scripts/drop_partial_line.sh
{ cat >> "$1" && sync "$1"; } || { truncate -s "$complete_size" -- "$1"; exit 1; }
echo yes
