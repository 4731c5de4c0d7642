# Run a command with the given text on its standard input.
# Arguments: TEXT COMMAND...
input=$1
shift
printf %s "$input" | "$@"
