# Mirrors files.locate_config.
# Arguments: PATH
[ -e "$1" ] && { echo "$1"; exit 0; }
# shellcheck disable=SC2012 # find cannot sort by time
ls -1tc -- "$1".requorum-* 2>/dev/null | head -n 1
