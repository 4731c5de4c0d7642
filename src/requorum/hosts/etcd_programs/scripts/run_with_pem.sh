# Run the command "$@" with the contents of $REQUORUM_PEM in a file on descriptor 3.
# etcdctl opens the key several times, so a pipe does not work. The file is unlinked before the key is written to it.
file=$(mktemp -p /dev/shm 2>/dev/null || mktemp) &&
    exec 3>"$file" &&
    rm -f -- "$file" &&
    printf %s "$REQUORUM_PEM" >&3 &&
    unset REQUORUM_PEM &&
    exec "$@"
