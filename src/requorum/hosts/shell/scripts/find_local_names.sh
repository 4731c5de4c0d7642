# Mirrors net.find_local_names. Prints nothing if getent or hostname is missing.
# Arguments: SECONDS NAME...
command -v getent >/dev/null && command -v hostname >/dev/null || exit 0
local_addresses=" $(hostname -I) ::1 "
limit=$1
shift
for name in "$@"; do
    for address in $(timeout "$limit" getent ahosts -- "$name" | cut -d " " -f 1); do
        case "$address" in 127.*) echo "$name"; break;; esac
        case "$local_addresses" in *" $address "*) echo "$name"; break;; esac
    done
done
exit 0
