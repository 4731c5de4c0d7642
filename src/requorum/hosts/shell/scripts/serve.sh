# Run the commands that arrive on standard input, one at a time. root_shells.py describes the protocol.
# Arguments: MAX_STDERR_BYTES
max_stderr=$1
exec 5>&1
echo ready
while read -r mark && read -r size && IFS= read -r line; do
    eval "set -- $(printf %b "$line")"
    # The command gets its own pipes, so it cannot read the next request. Its background processes cannot write into
    # the next response either, because this response ends only when every writer has closed those pipes.
    # Descriptor 3 carries the output, 4 the status and the errors, and 5 the response.
    report=$({
        {
            head -c "$size" |
                { (exec "$@" 2>&1 >&3 3>&- 4>&- 5>&-); echo $? >&4; cat >/dev/null; } |
                tail -c "$max_stderr" >&4
        } 3>&1 | cat >&5
    } 4>&1)
    # printf is a builtin, which keeps the mark out of /proc.
    printf %s%s%s "$mark" "$report" "$mark"
done
