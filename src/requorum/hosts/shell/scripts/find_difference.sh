# Mirrors member_files.find_difference.
# Arguments: SOURCE COPY NAME_REGEX
. hosts/shell/scripts/member_functions.sh
originals=$(list_names "$1" "$3")
copies=$(list_names "$2" "$3")
if [ "$originals" != "$copies" ]; then
    printf '%s\n%s\n' "$originals" "$copies" | sort | uniq -u | grep . | head -n 1
    exit 0
fi
for name in $originals; do
    cmp -s -- "$1/$name" "$2/$name" || { echo "$name"; exit 0; }
done
