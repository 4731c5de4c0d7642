# Print "SIZE MTIME ./PATH" for each regular file. Exit with 2 if the directory cannot be entered.
# Arguments: DIRECTORY
# Unlike cd, ls says why it failed.
ls -d "$1/." > /dev/null && cd "$1" || exit 2
if find . -prune -printf '' 2> /dev/null; then
    set -- -printf '%s %T@ %p\n'
elif stat -c %s . > /dev/null 2>&1; then
    set -- -exec stat -c '%s %Y %n' '{}' +
else
    set -- -exec stat -f '%z %m %N' '{}' +
fi
find . \( -name lost+found -o -name '*[[:cntrl:]]*' \) -prune -o -type f "$@" || exit 1
