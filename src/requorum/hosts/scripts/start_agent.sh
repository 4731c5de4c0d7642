# Start the agent with the first suitable Python. An unsuitable one exits with 97 before it reads any input.
# If none is suitable, print this shell's pid and keep the ssh connection open for other sessions.
# Arguments: BOOT_CODE TAG_VARIABLE=VALUE PYTHON...
[ -d /proc/self/fd ] || { echo "the host must run Linux, with /proc mounted" >&2; exit 1; }
boot=$1 tag=$2
shift 2
for python in "$@"; do
    command -v "$python" >/dev/null 2>&1 || continue
    "$python" -I -X utf8 -u -c "$boot"
    status=$?
    [ "$status" = 97 ] || { printf '\n%s exited with status %s\n' "$python" "$status" >&2; exit "$status"; }
done
printf '\n{"no_python": %s}\n' $$
# keep_tag_visible.sh sends keepalives through descriptor 9.
exec env "$tag" cat 9>&1 > /dev/null
