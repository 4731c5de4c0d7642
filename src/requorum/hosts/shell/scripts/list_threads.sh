# Mirrors processes.list_threads. Prints "THREAD_ID STATE VOLUNTARY_CONTEXT_SWITCHES" lines.
# Arguments: PID
pattern='^\(State\|voluntary_ctxt_switches\):[[:space:]]*\([^[:space:]]*\).*'
for task in /proc/"$1"/task/*; do
    # shellcheck disable=SC2086 # word splitting joins the two values into one line
    values=$(sed -n "s/$pattern/\\2/p" "$task/status" 2>/dev/null) && [ "$values" ] && echo "${task##*/}" $values
done
exit 0
