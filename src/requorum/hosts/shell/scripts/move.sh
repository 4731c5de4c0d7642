# Mirrors member_files.move. Prints the number of moved files. Exits with 45 if one already exists in the target.
# Arguments: SOURCE TARGET WORK_DIRECTORY NAME_REGEX
# shellcheck disable=SC2174 # only the last directory must be private
. hosts/shell/scripts/member_functions.sh
[ -d "$1" ] || { echo 0; exit 0; }
mkdir -p -m 0700 -- "$3"
make_matching_dir "$2" "$1"
list_names "$1" "$4" | {
    count=0
    while IFS= read -r name; do
        [ ! -e "$2/$name" ] && [ ! -L "$2/$name" ] || exit 45
        mv -nT -- "$1/$name" "$2/$name" && [ ! -e "$1/$name" ] || exit 1
        count=$((count + 1))
    done
    sync "$2" "$1" || exit 1
    echo "$count"
}
