# Print the name of each directory in a directory, except hidden ones.
# Arguments: DIRECTORY
# Unlike cd, ls says why it failed.
ls -d "$1/." > /dev/null && cd "$1" || exit 1
for name in *; do
    [ ! -d "$name" ] || printf '%s\n' "$name"
done
