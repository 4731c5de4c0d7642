# Print an empty line, then "SIZE MTIME NAME" for each file in directory $1. Print nothing if it cannot be entered.
cd -- "$1" 2>/dev/null || exit 0
echo
exec find -L . -maxdepth 1 -type f -printf '%s %T@ %f\n'
