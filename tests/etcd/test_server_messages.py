"""Each message in the disasters index comes from a real etcd, and is the line that requorum quotes."""

import contextlib
import datetime
import ipaddress
import json
import os
import shutil
import subprocess
import urllib.request
from random import Random

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from lab.tools import bbolt, etcds
from requorum.etcd import server_messages
from requorum.features.rehearsal import cluster, damage, wreck
from requorum.features.rehearsal.gateway import Gateway, RequestFailed, b64
from tests.cli.process import wait_until
from tests.limits import scaled_timeout

PAGE = os.sysconf("SC_PAGE_SIZE")
RECIPES = {}


def shows(*messages, members=1, version=etcds.STABLE, settings="", fatal=True):
    """Register a function that breaks a running cluster, and returns the output that has the messages."""

    def register(recipe):
        RECIPES[recipe.__name__] = recipe, messages, members, version, settings, fatal
        return recipe

    return register


class Site:
    def __init__(self, root, size, version, settings):
        self.root, self.tools, self.running = root, etcds.directory_for(version), []
        self.members = cluster.write_configs(root, size, self.tools, "messages")
        self.first = self.members[0]
        for member in self.members:
            member.config.write_text(member.config.read_text() + settings)

    def start(self, *members):
        self.running += cluster.start(members or self.members, self.tools)

    def call(self, path, timeout=30, **body):
        with contextlib.closing(Gateway(self.first.client_url, timeout=timeout)) as gateway:
            return gateway.call(f"/v3/{path}", body)

    def put(self, count=1, size=700):
        for number in range(count):
            self.call("kv/put", key=b64(f"/key/{number}"), value=b64("x" * size))

    def stop(self, *members):
        for member in members or self.members:
            for process in self.running:
                if member.config in process.args:
                    process.terminate()
                    process.wait(scaled_timeout(30))

    def fails(self, member=None, version="", **options):
        """Start a member that must exit, and return its server log."""
        program = (etcds.directory_for(version) if version else self.tools) / "etcd"
        return self.run(program, "--config-file", (member or self.first).config, **options)

    def run(self, *argv, **options):
        output = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
        return subprocess.run(argv, timeout=scaled_timeout(20), **output, **options).stdout

    def refusal(self, count=1, size=700):
        with pytest.raises(RequestFailed) as raised:
            self.put(count, size)
        return str(raised.value)

    def damaged(self, apply):
        self.stop()
        apply(self.first.data_dir, Random(1))
        return self.fails()

    def v2(self, method, path):
        request = urllib.request.Request(f"{self.first.client_url}/v2/keys/{path}", method=method)
        urllib.request.urlopen(request, timeout=10).close()

    def without_v2(self):
        self.stop()
        self.first.config.write_text(self.first.config.read_text().replace("enable-v2: true\n", ""))
        return self.fails(version="3.6.16")


@shows("snapshot file doesn't exist", "failed to recover v3 backend from snapshot", settings="snapshot-count: 20\n")
def db_deleted(site):
    return site.damaged(damage.db_gone)


@shows("Page expected to be")
def page_misplaced(site):
    return site.damaged(damage.leaf_zeroed)


def _rewrite_branch(data_dir, edit):
    """Pass the key bucket's branch page to ``edit``. It is the newest one, because the last write changed it."""
    db = data_dir / "member/snap/db"
    raw = db.read_bytes()
    for offset in range(2 * PAGE, len(raw), PAGE):
        if raw[offset + 8 : offset + 10] == b"\x01\x00":
            damage.write_at(db, offset, edit(bytearray(raw[offset : offset + PAGE])))


def _last_child_repeated(page):
    last = 16 * int.from_bytes(page[10:12], "little")
    page[last + 8 : last + 16] = page[last - 8 : last]
    return bytes(page)


@shows("failed to get all reachable pages")
def page_referenced_twice(site):
    return site.damaged(lambda data_dir, _: _rewrite_branch(data_dir, _last_child_repeated))


@shows("already freed")
def used_pages_in_the_freelist(site):
    site.stop()
    db = site.first.data_dir / "member/snap/db"
    copy = site.root / "with-freelist.db"
    site.run(bbolt.binary(), "compact", "-o", copy, db)
    raw = copy.read_bytes()
    pages = len(raw) // PAGE
    for offset in range(2 * PAGE, len(raw), PAGE):
        if raw[offset + 8 : offset + 10] == b"\x10\x00":
            used = [number for number in range(2, pages) if raw[number * PAGE + 8] in (1, 2)]
            ids = b"".join(number.to_bytes(8, "little") for number in used)
            damage.write_at(copy, offset + 10, len(used).to_bytes(2, "little") + bytes(4) + ids)
    shutil.copy(copy, db)
    return site.fails()


@shows("walpb: crc mismatch")
def entry_flipped(site):
    site.stop()
    wreck.flip_entry(site.first, 30, Random(1))
    return site.fails()


@shows("wal: crc mismatch")
def segment_repeated(site):
    site.stop()
    (segment,) = site.first.data_dir.glob("member/wal/*.wal")
    os.link(segment, segment.with_name(f"{1:016x}-{1000:016x}.wal"))
    return site.fails()


@shows("max entry size limit exceeded", version="3.5.1")
def length_too_large(site):
    site.stop()
    (segment,) = site.first.data_dir.glob("member/wal/*.wal")
    damage.write_at(segment, 16, (1 << 40).to_bytes(8, "little"))
    return site.fails()


@shows("wal: file not found")
def first_segment_gone(site):
    site.stop()
    (segment,) = site.first.data_dir.glob("member/wal/*.wal")
    segment.rename(segment.with_name(f"{1:016x}-{1000:016x}.wal"))
    return site.fails()


@shows("has already been bootstrapped", members=3)
def member_wiped(site):
    site.stop(site.members[2])
    shutil.rmtree(site.members[2].data_dir)
    return site.fails(site.members[2])


@shows("is out of range [lastIndex", members=3)
def member_reverted(site):
    leader = site.call("maintenance/status")
    site.first, reverted = (
        site.members[:2] if leader["leader"] == leader["header"]["member_id"] else site.members[1::-1]
    )
    site.stop(reverted)
    older = shutil.copytree(reverted.data_dir, site.root / "older")
    site.start(reverted)
    site.put(20)
    with contextlib.closing(Gateway(reverted.client_url)) as gateway:
        gateway.call("/v3/kv/put", {"key": b64("/last")})
    site.stop(reverted)
    shutil.rmtree(reverted.data_dir)
    older.rename(reverted.data_dir)
    return site.fails(reverted)


@shows("permanently removed from the cluster", members=3, settings="strict-reconfig-check: false\n")
def member_removed(site):
    site.stop(removed := site.members[2])
    site.put()
    (peer,) = [peer for peer in site.call("cluster/member/list")["members"] if peer["name"] == removed.name]
    site.call("cluster/member/remove", ID=peer["ID"])
    return site.fails(removed)


@shows("cluster ID mismatch", members=3, fatal=False)
def member_restored_alone(site):
    site.stop(other := site.members[2])
    site.run(site.tools / "etcdctl", "--endpoints", site.first.client_url, "snapshot", "save", site.root / "saved")
    shutil.rmtree(other.data_dir)
    peers = ",".join(f"{member.name}={member.peer_url}" for member in site.members)
    flags = ("--name", other.name, "--initial-cluster", peers, "--initial-advertise-peer-urls", other.peer_url)
    site.run(site.tools / "etcdutl", "snapshot", "restore", site.root / "saved", "--data-dir", other.data_dir, *flags)
    with (log := site.root / "other.log").open("w") as file:
        site.running.append(subprocess.Popen([site.tools / "etcd", "--config-file", other.config], stderr=file))
    wait_until(lambda: "mismatch" in log.read_text(), "the members have met", 30)
    return log.read_text()


@shows("etcdserver: no leader", "etcdserver: request timed out", members=3, fatal=False)
def majority_stopped(site):
    site.stop(*site.members[1:])
    timed_out = site.refusal()
    wait_until(lambda: not site.call("maintenance/status").get("leader"), "the member has no leader", 30)
    return timed_out + json.dumps(site.call("maintenance/status"))


@shows("no space left on device")
def disk_full(site):
    site.stop()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=8m,mode=700", "tmpfs", site.first.data_dir], check=True)
    try:
        return site.fails()
    finally:
        subprocess.run(["umount", site.first.data_dir], check=True)


@shows("database space exceeded", settings="quota-backend-bytes: 1000000\n", fatal=False)
def quota_reached(site):
    return site.refusal(200, 100_000)


@shows("permission denied")
def db_of_another_user(site):
    site.stop()
    os.chown(site.first.data_dir / "member/snap/db", 65534, 65534)
    without_override = ("setpriv", "--bounding-set=-dac_override,-dac_read_search")
    return site.run(*without_override, site.tools / "etcd", "--config-file", site.first.config)


@shows("certificate has expired", fatal=False)
def old_certificate(site):
    key, name = ec.generate_private_key(ec.SECP256R1()), x509.Name.from_rfc4514_string("CN=etcd")
    dates = [datetime.datetime(year, 1, 1, tzinfo=datetime.UTC) for year in (2020, 2021)]
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, *(date.replace(tzinfo=None) for date in dates))
    address = x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address("127.0.0.1"))])
    pem = serialization.Encoding.PEM
    (file := site.root / "expired.pem").write_bytes(
        builder.add_extension(address, critical=False).sign(key, hashes.SHA256()).public_bytes(pem)
    )
    private = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    (key_file := site.root / "expired.key").write_bytes(private)
    site.stop()
    url = site.first.client_url.replace("http:", "https:")
    settings = f"client-transport-security: {{cert-file: {file}, key-file: {key_file}}}\n"
    site.first.config.write_text(site.first.config.read_text().replace(site.first.client_url, url) + settings)
    command = [site.tools / "etcd", "--config-file", site.first.config]
    site.running.append(subprocess.Popen(command, stderr=subprocess.DEVNULL))
    return site.run(site.tools / "etcdctl", "--endpoints", url, "--cacert", file, "get", "/key")


@shows("corrupt cluster", fatal=False)
def corruption_alarm(site):
    site.call("maintenance/alarm", action="ACTIVATE", alarm="CORRUPT")
    return site.refusal()


@shows("snapshot missing hash", fatal=False)
def db_restored(site):
    site.stop()
    db = site.first.data_dir / "member/snap/db"
    return site.run(site.tools / "etcdutl", "snapshot", "restore", db, "--data-dir", site.root / "restored")


@shows("disallowed v2 WAL", settings="enable-v2: true\n")
def v2_request(site):
    site.v2("GET", "?quorum=true")
    return site.without_v2()


@shows("illegal v2store content", settings="enable-v2: true\nsnapshot-count: 5\n", fatal=False)
def v2_key(site):
    site.v2("PUT", "a?value=1")
    site.put(20)
    return site.without_v2()


@shows("too many learner members", version="3.5.16", settings="strict-reconfig-check: false\n")
def learners_promoted(site):
    peers = [f"{site.first.name}={site.first.peer_url}"]
    for member in cluster.write_configs(site.root / "more", 3, site.tools, "messages", joining_later=2)[1:]:
        added = site.call("cluster/member/add", peerURLs=[member.peer_url], isLearner=True)["member"]
        peers.append(f"{member.name}={member.peer_url}")
        lines = [line for line in member.config.read_text().splitlines() if not line.startswith("initial-cluster:")]
        member.config.write_text("\n".join([*lines, f"initial-cluster: {','.join(peers)}\n"]))
        site.members.append(member)
        site.start(member)

        def promoted(member_id=added["ID"]):
            with contextlib.suppress(RequestFailed):
                return site.call("cluster/member/promote", ID=member_id)

        wait_until(promoted, "the learner is promoted", 30)
    site.put(20)
    site.stop()
    return site.fails(version="3.6.16")


def test_every_known_message_has_a_recipe():
    assert sorted(message for _, messages, *_ in RECIPES.values() for message in messages) == sorted(
        server_messages.PAGES
    )


@pytest.mark.slow
@pytest.mark.root
@pytest.mark.versions
@pytest.mark.parametrize("name", RECIPES)
def test_etcd_prints_the_message(tmp_path, name):
    recipe, messages, size, version, settings, fatal = RECIPES[name]
    site = Site(tmp_path / "site", size, version, settings)
    try:
        site.start()
        site.put(60)
        output = recipe(site)
    finally:
        cluster.kill_at_once(site.running)
        cluster.kill_processes_under(tmp_path)
    found = server_messages.cause_of_exit(output) if fatal else output
    assert all(message in found for message in messages), f"{found}\n{output[-1500:]}"


STARTED = '{"level":"info","msg":"Running: "}\n'
STACK = "\ngoroutine 1 [running]:\npanic({0x1, 0x2})\n\truntime/panic.go:860 +0x13a\n"
DENIED = '{"level":"panic","msg":"failed to open database","error":"open db: permission denied","stacktrace":"a"}\n'


@pytest.mark.parametrize(
    ("log", "fatal", "cause"),
    [
        (
            f"{DENIED}panic: failed to open database\n{STACK}",
            True,
            "failed to open database: open db: permission denied",
        ),
        (f"panic: tocommit(9) is too high\n{STACK}", True, "panic: tocommit(9) is too high"),
        ("2026-01-01 10:00:00.1 C | etcdmain: bad\nbye\n", True, "2026-01-01 10:00:00.1 C | etcdmain: bad"),
        (f"{STARTED}{DENIED}{STARTED}unknown flag\n", False, "unknown flag"),
        ('{"level":"warn","msg":"slow","key":"panic: x"}\n{\n', False, "{"),
        ("", False, ""),
    ],
    ids=["json", "runtime", "plain", "earlier start", "client's text", "empty"],
)
def test_cause_is_quoted_instead_of_a_stack_frame(log, fatal, cause):
    assert (server_messages.fatal_error(log), server_messages.cause_of_exit(log)) == (cause * fatal, cause)
