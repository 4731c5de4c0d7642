# Mirrors member_files.break_hard_links. Prints the number of replaced files.
# Arguments: DIRECTORY WORK_DIRECTORY NAME_REGEX
. hosts/shell/scripts/member_functions.sh
count=0
for name in $(list_names "$1" "$3"); do
    [ "$(stat -c %h -- "$1/$name")" -gt 1 ] || continue
    part="$2/.$name.part"
    cp -a --reflink=auto --remove-destination -- "$1/$name" "$part" || exit 1
    sync "$part" && mv -fT -- "$part" "$1/$name" || exit 1
    count=$((count + 1))
done
[ ! -d "$1" ] || sync "$1" || exit 1
echo "$count"
