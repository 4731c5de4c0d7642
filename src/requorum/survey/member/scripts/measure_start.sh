# Mirrors start_facts.measure. Each line starts with the kind of fact. A missing tool yields no fact.
# Arguments: SECONDS, then any number of triples: "bind ADDRESS PORT", "disk PATH -" or "peer HOST PORT"
export LC_ALL=C
seconds=$1
shift
echo "hostname $(uname -n)"
for address in $(hostname -I 2>/dev/null); do echo "address $address"; done
command -v kubeadm >/dev/null && [ -e /etc/kubernetes/pki/ca.crt ] && echo "kubeadm yes"
while [ $# -ge 3 ]; do
    case $1 in
    bind)
        if command -v ip >/dev/null && ! grep -qs 1 /proc/sys/net/ipv[46]/ip_nonlocal_bind; then
            case $2 in
            0.0.0.0 | ::) ;;
            *) ip route get "$2" 2>/dev/null | grep -q '^local' || echo "missing $2" ;;
            esac
        fi
        ss -Hltnp "sport = :$3" 2>/dev/null | while read -r _ _ _ bound _ users; do echo "listener $2 $3 $bound $users"; done
        ;;
    disk)
        path=$2
        while [ ! -e "$path" ]; do path=$(dirname "$path"); done
        echo "disk $(stat -f -c '%f %S %c %d' -- "$path") $(stat -L -c %m -- "$path")"
        ;;
    peer)
        # shellcheck disable=SC2016 # bash expands these arguments
        (
            error=$(timeout "$seconds" bash -c 'exec 3<>"/dev/tcp/$0/$1"' "$2" "$3" 2>&1)
            echo "peer $2 $3 $? $(echo "$error" | head -n 1)"
        ) &
        ;;
    esac
    shift 3
done
wait
