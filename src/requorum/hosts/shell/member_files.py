"""What :mod:`requorum.hosts.system.member_files` does, for a host without a Python: by shell, GNU find and coreutils."""

from requorum.etcdfiles import ownfiles

EXISTS = 45
"""The exit status that says that something is there already."""
_OWN = (
    'own() { find "$1" -mindepth 1 -maxdepth 1 ! -name lost+found ! -name .requorum -regextype posix-extended '
    '-regex ".*/$2" -printf "%f\\n" | sort; }; like() { [ -d "$1" ] && return; like "${1%/*}" "${2%/*}"; '
    'mkdir -m 0700 -- "$1" && chown --reference="$2" -- "$1" && chmod --reference="$2" -- "$1" || exit 1; }; '
)
"""``own FOLDER REGEX`` names files, ``like NEW OLD`` makes a folder as another is."""
MOVE = (
    f'{_OWN} [ -d "$1" ] || {{ echo 0; exit 0; }}; mkdir -p -m 0700 -- "$3"; like "$2" "$1"; '
    f'own "$1" "$4" | {{ n=0; while IFS= read -r f; do t="$2/$f"; [ ! -e "$t" ] && [ ! -L "$t" ] || exit {EXISTS}; '
    'mv -nT -- "$1/$f" "$t" && [ ! -e "$1/$f" ] || exit 1; n=$((n+1)); done; sync "$2" "$1"; echo $n; }'
)
COPY = (
    f'{_OWN} [ -d "$1" ] && [ ! -d "$2" ] || {{ echo 0; exit 0; }}; mkdir -p -m 0700 -- "$3"; like "${{2%/*}}" "${{1%/*}}"; '
    'p="$3/.${2##*/}.part"; rm -rf -- "$p"; like "$p" "$1"; own "$1" "$4" | { n=0; while IFS= read -r f; do '
    'cp -a --reflink=auto -- "$1/$f" "$p/" || exit 1; n=$((n+1)); done; '
    'sync -f "$p" && mv -nT -- "$p" "$2" && sync "${2%/*}" && echo $n; }'
)
DIFFERENCE = (
    f'{_OWN} a=$(own "$1" "$3"); b=$(own "$2" "$3"); '
    '[ "$a" = "$b" ] || { printf "%s\\n%s\\n" "$a" "$b" | sort | uniq -u | grep . | head -n 1; exit 0; }; '
    'for f in $a; do cmp -s -- "$1/$f" "$2/$f" || { echo "$f"; exit 0; }; done'
)
SIZES = f'{_OWN} own "$1" "$2" | while IFS= read -r f; do stat -c "$f %s" -- "$1/$f" || exit 1; done'
PART = (
    f'{_OWN} n=0; for f in $(own "$1" "$3"); do [ "$(stat -c %h -- "$1/$f")" -gt 1 ] || continue; '
    'cp -a --reflink=auto --remove-destination -- "$1/$f" "$2/.$f.part" && sync "$2/.$f.part" && '
    'mv -fT -- "$2/.$f.part" "$1/$f" || exit 1; n=$((n+1)); done; sync "$1"; echo $n'
)
LOCKED = (
    'command -v lsattr >/dev/null || exit 0; for p in "$@"; do f=$(lsattr -d -- "$p" 2>/dev/null) || continue; '
    'case "${f%% *}" in *[ia]*) printf %s "$p"; exit 0;; esac; done; exit 0'
)
PUT_IN = (
    'put() { [ -d "$1" ] || return 0; '
    '[ -d "$2" ] || { mkdir -p -m 0700 -- "${2%/*}" && mv -nT -- "$1" "$2" && sync "${2%/*}" || exit 1; return 0; }; '
    'for e in "$1"/* "$1"/.[!.]* "$1"/..?*; do [ -e "$e" ] || [ -L "$e" ] || continue; t="$2/${e##*/}"; '
    'if [ -d "$e" ] && [ ! -L "$e" ] && [ -d "$t" ]; then put "$e" "$t" "${3:+$3/${e##*/}}"; continue; fi; '
    f'if [ -e "$t" ] || [ -L "$t" ]; then [ "$3" ] || exit {EXISTS}; '
    'd="$3/${e##*/}"; i=0; while [ -e "$d" ] || [ -L "$d" ]; do i=$((i + 1)); d="$3/${e##*/}.$i"; done; '
    'mkdir -p -m 0700 -- "$3" && mv -nT -- "$t" "$d" || exit 1; fi; '
    'mv -nT -- "$e" "$t" && [ ! -e "$e" ] || exit 1; done; sync "$2"; rmdir -- "$1" && sync "${1%/*}" || exit 1; }; '
    'put "$1" "$2" "$3"'
)
TRIAL = (
    'f=$1; while [ ! -d "$f" ]; do f=${f%/*}; f=${f:-/}; done; p="$2/.trial"; t="$f/.requorum-trial"; '
    'at() { df --output=target -- "$1" | tail -n 1; }; try() { mkdir -p -m 0700 -- "$2" && : > "$t" || return; '
    '[ "$(at "$f")" = "$(at "$2")" ] || { rm -f -- "$t"; '
    'echo "$2 is on another file system than $f: nothing can be set aside by rename"; return 1; }; '
    'mv -fT -- "$t" "$p" || return; [ "$3" = 0 ] || fallocate -l "$3" -- "$p"; }; '
    'w=$(try "$@" 2>&1) || echo "$w"; rm -f -- "$p"; '
    'rmdir -- "$2" 2>/dev/null; exit 0'
)


def names(*, log: bool, others: bool = False) -> str:
    """Which names are meant (:func:`requorum.hosts.system.member_files.names_in`), as a regular expression."""
    return "[^/]*" if others else ownfiles.WAL if log else ownfiles.SNAP
