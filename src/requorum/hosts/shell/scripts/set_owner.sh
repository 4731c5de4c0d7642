# Mirrors ownership.set_owner.
# Arguments: PATH USER UID GROUP GID MODE
uid=$(id -u -- "$2" 2>/dev/null) || case $2 in ''|*[!0-9]*) uid=$3 ;; *) uid=$2 ;; esac
gid=$(getent group -- "$4" 2>/dev/null | cut -d: -f3)
gid=${gid:-$5}
{ [ "$uid" = -1 ] || chown -- "$uid" "$1"; } && { [ "$gid" = -1 ] || chgrp -- "$gid" "$1"; } && chmod -- "$6" "$1" && sync "$1"
