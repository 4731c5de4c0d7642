# Print a tar archive of the files in directory $1 whose names match the pattern $2 or $3.
. hosts/shell/scripts/require_readable.sh
cd "$1" || exit 1
find . -maxdepth 1 \( -name "$2" -o -name "$3" \) -type f -print0 | tar --null -T - -S -cf -
