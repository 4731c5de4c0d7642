# Mirrors files.measure_free_space.
# Arguments: PATH
ancestor=$1
while [ ! -e "$ancestor" ]; do
    ancestor=${ancestor%/*}
    [ "$ancestor" ] || ancestor=/
done
df -B1 --output=avail -- "$ancestor" | tail -n 1
