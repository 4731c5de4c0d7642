# List the files in and below the paths or globs $3..., at most $1 levels deep and $2 records for each.
# Every record ends with a NUL. "pattern" starts a listing, and is followed by "directory" if the pattern is one,
# "SIZE MTIME PATH" for each file, and "failed" if the search was incomplete.
depth=$1
limit=$2
shift 2
IFS=
search() {
    [ -e "$1" ] || return 0
    if [ -d "$1" ]; then
        find -H "$1" -mindepth 1 -maxdepth "$depth" \( -name '.*' -o -name '*.requorum' -o -name lost+found \) -prune \
            -o -xtype f -exec stat -L --printf '%s %.9Y %n\0' -- {} +
    elif [ -f "$1" ]; then
        stat -L --printf '%s %.9Y %n\0' -- "$1"
    fi || printf 'failed\0'
}
for pattern; do
    printf 'pattern\0'
    if [ -d "$pattern" ]; then printf 'directory\0'; fi
    if [ -e "$pattern" ]; then
        search "$pattern"
    else
        for match in $pattern; do search "$match"; done
    fi | tr '\0\n' '\n\0' | head -n "$limit" | tr '\0\n' '\n\0'
done
