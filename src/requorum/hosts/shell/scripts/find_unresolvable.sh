# Mirrors net.find_unresolvable. Prints nothing if getent is missing.
# Arguments: SECONDS NAME...
command -v getent >/dev/null || exit 0
limit=$1
shift
for name in "$@"; do
    (timeout "$limit" getent ahosts -- "$name" >/dev/null || echo "$name") &
done
wait
exit 0
