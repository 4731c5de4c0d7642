"""Generate docs/tutorial.md by running every command on the page."""

from pathlib import Path

from manual import pages
from manual.scene import Session, scratch_directory
from requorum.features.rehearsal import cluster

_DIRECTORY = "/tmp/etcd-demo"  # noqa: S108 - only printed
_PORTS = ("23791", "23792", "23793", "23801", "23802", "23803")
"""The ports shown in the tutorial. The commands that generate its output actually run on any free ports."""

_INTRODUCTION = f"""# Tutorial: break a cluster and recover it

You will start a three-member etcd cluster on your machine, corrupt every member's WAL, and recover without losing a \
write. You need Linux, bash and [requorum](../README.md), but not root. The output below is from a real run on etcd \
{pages.ETCD_VERSION}; your paths, IDs and times will differ.

## 1. Start a cluster

If `etcd` and `etcdctl` are not on your `PATH`, run `requorum rehearse --download-etcd` once to get them. \
Then open a new shell. Clear any variables that could select a real cluster, and create a directory:

```sh
unset ANSIBLE_INVENTORY ${{!REQUORUM_*}} ${{!ETCDCTL_*}}
export PATH="${{XDG_CACHE_HOME:-$HOME/.cache}}/requorum/etcd:$PATH"
cd "$(mktemp -d)"
export REQUORUM_STATE_DIR=$PWD/state
```

Start three members, and list them in an inventory for requorum:"""
_START = """start_member() {
  cat > $1.yaml <<EOF
name: $1
data-dir: $PWD/$1
listen-client-urls: http://127.0.0.1:$2
advertise-client-urls: http://127.0.0.1:$2
listen-peer-urls: http://127.0.0.1:$3
initial-advertise-peer-urls: http://127.0.0.1:$3
initial-cluster: m1=http://127.0.0.1:23801,m2=http://127.0.0.1:23802,m3=http://127.0.0.1:23803
EOF
  etcd --config-file $PWD/$1.yaml > $1.log 2>&1 &
  echo $! >> pids
}
start_member m1 23791 23801
start_member m2 23792 23802
start_member m3 23793 23803

cat > requorum.yaml <<EOF
schema: requorum/Inventory/v1
cluster: demo
hosts:
  m1: {etcd: {deployment: process, config: m1.yaml}}
  m2: {etcd: {deployment: process, config: m2.yaml}}
  m3: {etcd: {deployment: process, config: m3.yaml}}
EOF
chmod 600 requorum.yaml"""
_BREAK = """for n in $(seq 100); do
  etcdctl --endpoints 127.0.0.1:23791 --command-timeout 30s put key-$n value-$n > /dev/null
done
sleep 2
kill -9 $(cat pids)
sed -i s/value-50/VALUE-50/ m?/member/wal/*.wal"""
_READ = """etcdctl --endpoints 127.0.0.1:23791 get key- --prefix --keys-only | grep -c key-
etcdctl --endpoints 127.0.0.1:23791 get key-50 --print-value-only"""
_CONCLUSION = """Then delete the temporary directory and close the shell.

## Next steps

- [Prepare](howto/prepare.md) your own cluster for an outage, or [recover](howto/recover.md) it.
- See how requorum handles [other disasters](disasters/README.md).
- Practice on hosts with systemd, ssh and Kubernetes in the [lab](development/lab.md)."""


def page(etcd_dir: Path) -> pages.Page:
    """Run the tutorial and return its page. Raises RuntimeError if a command fails or a write is lost."""
    ports = dict(zip(_PORTS, map(str, cluster.free_ports(len(_PORTS))), strict=True))
    with scratch_directory() as root:
        session = Session(root, etcd_dir, {_DIRECTORY: str(root), **ports})
        return "tutorial.md", pages.join(
            _INTRODUCTION,
            session.shell(_START),
            "## 2. Break it",
            "Write 100 keys, kill all members at once, and corrupt one entry in every WAL:",
            session.shell(_BREAK),
            "etcd refuses to start from a WAL with a bad checksum, so no member can restart.",
            "## 3. Survey the disks",
            "A survey reads each member's db and WAL, and changes nothing:",
            session.requorum("survey --verify"),
            "The [verdict](reference/survey.md) is to rebuild the cluster. No write is lost, because the db already "
            "contains the damaged entry's write and the rest of the WAL is readable. Run `requorum plan` to preview "
            "every step.",
            "## 4. Recover",
            "The recovery asks for confirmation twice. Answer `y` to fence etcd, which keeps it stopped. requorum then "
            "builds and checks the new data. Type the cluster name from the second prompt to install that data. "
            "Prompts and progress are omitted here:",
            session.requorum("recover", show_confirmation=False),
            "All 100 keys are back, including the one whose WAL entry you corrupted:",
            session.shell(_READ, expected="100\nvalue-50\n"),
            "## 5. Clean up",
            "The damaged files were set aside, so you could still [roll back](howto/resume-or-roll-back.md). Delete "
            "them, and stop the cluster. Both commands ask you to type the cluster name:",
            session.requorum("cleanup --all", show_confirmation=False),
            session.requorum("fence", show_confirmation=False),
            _CONCLUSION,
        )
