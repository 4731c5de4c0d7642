# Mirrors member_files.install_tree. Exits with 45 if a file is in the way and DISPLACED is empty.
# Arguments: TREE DIRECTORY DISPLACED
# shellcheck disable=SC2174 # only the last directory must be private
install_tree() {
    [ -d "$1" ] || return 0
    if [ ! -d "$2" ]; then
        mkdir -p -m 0700 -- "${2%/*}" && mv -nT -- "$1" "$2" && sync "${2%/*}" || exit 1
        return 0
    fi
    for entry in "$1"/* "$1"/.[!.]* "$1"/..?*; do
        [ -e "$entry" ] || [ -L "$entry" ] || continue
        name=${entry##*/}
        target="$2/$name"
        if [ -d "$entry" ] && [ ! -L "$entry" ] && [ -d "$target" ]; then
            install_tree "$entry" "$target" "${3:+$3/$name}"
            continue
        fi
        if [ -e "$target" ] || [ -L "$target" ]; then
            [ "$3" ] || exit 45
            displaced="$3/$name"
            number=0
            while [ -e "$displaced" ] || [ -L "$displaced" ]; do
                number=$((number + 1))
                displaced="$3/$name.$number"
            done
            mkdir -p -m 0700 -- "$3" && mv -nT -- "$target" "$displaced" || exit 1
        fi
        mv -nT -- "$entry" "$target" && [ ! -e "$entry" ] || exit 1
    done
    sync "$2" || exit 1
    rmdir -- "$1" && sync "${1%/*}" || exit 1
}
install_tree "$1" "$2" "$3"
