# Kill every process that has the hook's token, $0, in its environment.
# shellcheck disable=SC2013 # these paths contain no spaces
for path in $(grep -lzx "REQUORUM_HOOK_ID=$0" /proc/[0-9]*/environ 2>/dev/null); do
    path=${path#/proc/}
    kill -s KILL "${path%/*}" 2>/dev/null
done
exit 0
