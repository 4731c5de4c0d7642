# Mirrors commands.find_executable.
# Arguments: NAME DIRECTORY...
name=$1
shift
for directory in "$@"; do
    [ -f "$directory/$name" ] && [ -x "$directory/$name" ] && echo "$directory/$name" && exit 0
done
exit 0
