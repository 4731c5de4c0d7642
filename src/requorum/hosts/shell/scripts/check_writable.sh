# Mirrors files.check_writable. Prints "yes" or "no".
# Arguments: DIRECTORY USER
case "$2" in
    *[!0-9]*) uid=$(id -u "$2" 2>/dev/null) || { echo no; exit 0; };;
    *) uid=$2;;
esac
[ "$uid" = 0 ] && { echo yes; exit 0; }
# shellcheck disable=SC2046 # each number becomes one argument
set -- $(stat -c "%u %g %a" -- "$1") $(id -G "$2" 2>/dev/null)
# Keep only the last three digits of the mode, without the setuid, setgid and sticky bits.
owner=$1 group=$2 mode=$(printf %03d "$(($3 % 1000))")
shift 3
access=${mode#??}
[ "$owner" = "$uid" ] && access=${mode%??}
for gid in "$@"; do
    [ "$gid" = "$group" ] && [ "$owner" != "$uid" ] && access=$(echo "$mode" | cut -c2)
done
case $access in 3|7) echo yes;; *) echo no;; esac
