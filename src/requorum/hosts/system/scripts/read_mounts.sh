# Print the mounts that exist and the mounts that are declared, as lines of the form FILE:TEXT.
# Arguments: systemd's unit directories
grep -aHs '' /proc/self/mountinfo /etc/fstab
for directory; do
    for unit in "$directory"/*.mount; do
        if [ -s "$unit" ]; then
            set -- "$@" "$unit"
        elif [ -e "$unit" ]; then
            printf '%s:masked\n' "$unit"
        fi
    done
    for link in "$directory"/*.wants/*mount "$directory"/*.requires/*mount; do
        [ -L "$link" ] && printf '%s:enabled\n' "$link"
    done
done
grep -aHsE -d skip '^[[:space:]]*(What|Type|Options)[[:space:]]*=' "$@"
exit 0
