# Mirrors member_files.list_sizes.
# Arguments: DIRECTORY NAME_REGEX
. hosts/shell/scripts/member_functions.sh
list_names "$1" "$2" | while IFS= read -r name; do
    stat -c "$name %s" -- "$1/$name" || exit 1
done
