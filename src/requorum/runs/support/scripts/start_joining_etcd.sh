# Start the command after $2 in the background, in the directory $1, with a data dir that links to the member dir $2.
set -e
cd "$1"
mkdir -p data
ln -sfn "$2" data/member
shift 2
: >etcd.log
setsid "$@" </dev/null >>etcd.log 2>&1 &
