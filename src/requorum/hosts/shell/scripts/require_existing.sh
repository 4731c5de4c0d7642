# Exit with 44 if $1 is missing, or with 49 if access is denied.
# `test -e` also fails below a directory without search permission, which does not prove that the path is missing.
if [ ! -e "$1" ]; then
    ancestor=$(readlink -m -- "$1")
    while [ -n "$ancestor" ] && [ ! -e "$ancestor" ]; do ancestor=${ancestor%/*}; done
    [ -d "$ancestor/" ] && [ ! -x "$ancestor/" ] && exit 49
    exit 44
fi
