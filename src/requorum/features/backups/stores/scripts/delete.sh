# Durably delete a file, and then the directories below ROOT that this leaves empty.
# Arguments: ROOT KEY
path=$1/$2
rm -f "$path" || exit 1
sync "${path%/*}/" || [ ! -d "${path%/*}/" ] || exit 1
while path=${path%/*} && [ "$path" != "$1" ]; do
    rmdir "$path" 2> /dev/null || exit 0
done
