# Print /etc/fstab if the directory $1 is missing or contains no regular file.
[ -n "$(find "$1/" -maxdepth 1 -type f 2>/dev/null | head -n 1)" ] || cat /etc/fstab 2>/dev/null || :
