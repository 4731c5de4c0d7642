# Print "BYTES<tab>MTIME<tab>PATH<nul>" for each path in the arguments.
du -0sbl --time --time-style=+%s -- "$@"
# du exits with 1 if a path disappears while it runs, but still prints the others.
[ $? -le 1 ]
