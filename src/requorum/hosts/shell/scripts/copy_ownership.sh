# Mirrors mounts.copy_ownership.
# Arguments: PATH REFERENCE
chown -R --reference="$2" -- "$1" || exit 1
chcon -R --reference="$2" -- "$1" 2>/dev/null
exit 0
