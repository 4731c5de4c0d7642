# Functions for the scripts that mirror member_files.py.

# Print the sorted names in the directory $1 that match the regular expression $2.
list_names() {
    find "$1" -mindepth 1 -maxdepth 1 ! -name lost+found ! -name .requorum \
        -regextype posix-extended -regex ".*/$2" -printf '%f\n' | sort
}

# Create the directory $1 and its missing parents, with the owners and modes of $2 and its parents.
make_matching_dir() {
    [ -d "$1" ] && return
    make_matching_dir "${1%/*}" "${2%/*}"
    mkdir -m 0700 -- "$1" && chown --reference="$2" -- "$1" && chmod --reference="$2" -- "$1" || exit 1
}
