# Print the name of each directory in a directory, except hidden ones.
# Arguments: DIRECTORY
cd "$1" || exit 1
for name in *; do
    [ ! -d "$name" ] || printf '%s\n' "$name"
done
