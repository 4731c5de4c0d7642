# Print one line for each file: its first bytes in base64, or nothing if it is not a regular file that can be read.
# Arguments: BYTES PATH...
size=$1
shift
for path; do
    if [ -f "$path" ]; then
        head -c "$size" "$path" | base64 | tr -d '\n'
    fi
    echo
done
