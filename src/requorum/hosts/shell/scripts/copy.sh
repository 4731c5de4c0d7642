# Mirrors member_files.copy. Prints the number of copied files.
# Arguments: SOURCE TARGET WORK_DIRECTORY NAME_REGEX
# shellcheck disable=SC2174 # only the last directory must be private
. hosts/shell/scripts/member_functions.sh
[ -d "$1" ] && [ ! -d "$2" ] || { echo 0; exit 0; }
mkdir -p -m 0700 -- "$3"
make_matching_dir "${2%/*}" "${1%/*}"
part="$3/.${2##*/}.part"
rm -rf -- "$part"
make_matching_dir "$part" "$1"
list_names "$1" "$4" | {
    count=0
    while IFS= read -r name; do
        cp -a --reflink=auto -- "$1/$name" "$part/" || exit 1
        count=$((count + 1))
    done
    sync -f "$part" && mv -nT -- "$part" "$2" && sync "${2%/*}" && echo "$count"
}
