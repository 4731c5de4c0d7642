# Mirrors member_files.find_immutable. Prints nothing if lsattr is missing.
# Arguments: PATH...
command -v lsattr >/dev/null || exit 0
for path in "$@"; do
    attributes=$(lsattr -d -- "$path" 2>/dev/null) || continue
    case "${attributes%% *}" in *[ia]*) printf %s "$path"; exit 0;; esac
done
exit 0
