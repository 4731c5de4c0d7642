"""Files that somebody made to cost as much as they can: each is answered or refused in bounded time and memory.

Each reader runs in a process of its own, which the kernel ends when it takes more of the processor, or of the memory, than its
budget. Neither depends on how loaded the machine is.
"""

import json
import os
import random
import re
import resource
import subprocess
import sys
from pathlib import Path

import pytest

from requorum.etcdfiles import protowire
from requorum.etcdfiles.messages import Entry, HardState, SnapshotRecord
from requorum.etcdfiles.wal import scan, writing

pytestmark = pytest.mark.timeout(300)
PROCESSOR = 60
"""Seconds; the slowest takes some five."""
MEMORY = 1 << 30

READ = {
    "wal": "from requorum.etcdfiles.wal import waldir; waldir.read_log(sys.argv[1])",
    "db": "from requorum.etcdfiles.mvcc import verify; verify.verify_db(sys.argv[1])",
    "snap": "from requorum.etcdfiles.raft import snapfile; snapfile.read_snap(sys.argv[1])",
    "config": "from requorum.deployments import settings; settings.from_yaml(raw(), 'x')",
    "manifest": "from requorum.deployments import manifest, podvariables; "
    "manifest.read(raw(), 'x', podvariables.Node(name='n', ip=''))",
    "env": "from requorum.deployments import envfile; "
    "text = raw().decode(); envfile.parse(text); envfile.line_numbers(text)",
    "unit": "from requorum.deployments.systemd import unitfile, exec_line; "
    "[exec_line.split(line.value, escapes=False) for line in unitfile.parse_assignments(raw().decode(), 'x')]",
    "inventory": "from pathlib import Path; from requorum.inventory import find; find.open_inventory(Path(sys.argv[1]))",
    "ansible.cfg": "from pathlib import Path; from requorum.inventory.ansible import settings; "
    "settings.load({'ANSIBLE_CONFIG': sys.argv[1]}, Path.cwd())",
}
BEGIN = """
import sys
from requorum.errors import RequorumError
from requorum.etcdfiles.faults import EtcdFileError
def raw():
    from pathlib import Path
    from requorum.hosts.system import files
    return files.read_file(Path(sys.argv[1]))
while sys.argv[1:]:
    try:
        {}
    except (RequorumError, EtcdFileError, OSError, ValueError) as err:
        print("refused:", " ".join(str(err).split())[:200])
    else:
        print("read")
    del sys.argv[1]
"""


def limited() -> None:
    """The budget of a reader."""
    resource.setrlimit(resource.RLIMIT_CPU, (PROCESSOR, PROCESSOR))
    resource.setrlimit(resource.RLIMIT_AS, (MEMORY, MEMORY))


def read(kind: str, *paths: Path) -> str:
    """Read files within one budget; what was said of them."""
    argv = [sys.executable, "-c", BEGIN.format(READ[kind]), *map(str, paths)]
    done = subprocess.run(argv, capture_output=True, text=True, check=False, preexec_fn=limited)
    assert done.returncode == 0, f"status {done.returncode}: {done.stderr[-2000:]}"
    assert len(done.stdout.splitlines()) == len(paths)
    return done.stdout


ALIASES = "a0: &a0 [x, x, x, x, x, x, x, x, x]\n" + "".join(
    f"a{n}: &a{n} [{', '.join([f'*a{n - 1}'] * 9)}]\n" for n in range(1, 12)
)
"""A few lines that stand for ninety billion values."""

CRAFTED: dict[str, tuple[str, str]] = {
    "aliases in a config": ("config", f"{ALIASES}initial-cluster: *a11\n"),
    "aliases in a manifest": ("manifest", f"{ALIASES}kind: *a11\nspec: *a11\n"),
    "aliases in an inventory": (
        "inventory",
        "schema: requorum/Inventory/v1\ncluster: &c [*c, *c]\nhosts: {m1: {}}\n",
    ),
    "an alias that holds itself": ("config", "a: &a [*a, *a]\ninitial-cluster: *a\n"),
    "a long config": ("config", "a: [" + "a: 1," * 1_000_000 + "]"),
    "a long manifest": ("manifest", "a: [" + "a: 1," * 1_000_000 + "]\n---\n"),
    "an env file of open quotes": ("env", "ETCD_NAME='" + "x\\\n" * 1_000_000),
    "an env file of many variables": ("env", "A='b\" \\c'\n" * 300_000),
    "a unit that goes on and on": ("unit", "[Service]\nExecStart=" + "a 'b' \\\n" * 500_000),
    "an inventory that refers to itself": (
        "inventory",
        json.dumps(
            {
                "etcd": {"hosts": ["m1"]},
                "all": {
                    "vars": {
                        "ansible_host": "{{a0}}",
                        **{f"a{n}": f"{{{{a{n + 1}}}}}" * 50 for n in range(12)},
                        "a12": "",
                    }
                },
            }
        ),
    ),
    "a range of hosts": ("inventory", "[etcd]\nm[1:999999999]\n"),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", CRAFTED)
def test_text(tmp_path: Path, name: str) -> None:
    """What a person could have written, but nobody would."""
    kind, text = CRAFTED[name]
    path = tmp_path / ("hosts" if text.startswith("[etcd") else "x.yaml")
    path.write_text(text)
    read(kind, path)


PIECES = {
    "env": ("ETCD_NAME", "=", "'", '"', "\\", "\n", "#", " ", "a", "$A", "\\\n", "é"),
    "unit": ("ExecStart=", "[Service]\n", "'", '"', "\\", "\n", ";", " ", "a", "${A}", "\\\n", "\\x41", "%i"),
    "config": (
        "a: ",
        "- ",
        "[",
        "]",
        "{",
        "}",
        ",",
        "&a ",
        "*a",
        "\n",
        " ",
        "'",
        '"',
        "|",
        "#",
        "? ",
        "!!x ",
        "\\",
        "x",
    ),
    "manifest": (
        "---\n",
        "kind: Pod\n",
        "- ",
        "[",
        "]",
        "{",
        "}",
        ",",
        "&a ",
        "*a",
        "\n",
        " ",
        "'",
        '"',
        "|",
        "#",
        "? ",
        "x",
    ),
    "inventory": (
        "[etcd]\n",
        "m",
        "[1:9]",
        "=",
        " ",
        "'",
        '"',
        "\n",
        "#",
        ":",
        "{{a}}",
        "{%",
        "{",
        "}",
        "\\",
        ",",
        "a: ",
        "- ",
    ),
}
SIZES = {"env": 400_000, "unit": 400_000}


@pytest.mark.slow
@pytest.mark.parametrize("kind", PIECES)
def test_any_pieces_many_times(tmp_path: Path, kind: str) -> None:
    """A few pieces of the language, some of them over and over: what takes longer than the text is long is found by its size."""
    draw = random.Random(f"{kind} {os.environ.get('REQUORUM_SEED', '')}")
    for number in range(12):
        size = SIZES.get(kind, 20_000)
        text = "".join(draw.choices(PIECES[kind], k=draw.randrange(6)))
        for _ in range(draw.randrange(1, 4)):
            again = "".join(draw.choices(PIECES[kind], k=draw.randrange(1, 5)))
            text += again * draw.randrange(1, size // len(again))
        (tmp_path / f"{number}.yaml").write_text(text)
    read(kind, *sorted(tmp_path.iterdir()))


def huge(path: Path, begin: bytes = b"x") -> Path:
    """Write a sparse file of 8 TiB."""
    with path.open("wb") as file:
        file.write(begin)
        file.truncate(8 << 40)
    return path


@pytest.mark.parametrize("kind", READ)
def test_a_file_that_claims_terabytes(tmp_path: Path, kind: str) -> None:
    """It takes no space on disk, and must take none in memory. A WAL is read as damaged; all other files are refused."""
    path = huge(tmp_path / f"{0:016x}-{0:016x}.wal")
    if kind == "wal":
        assert read(kind, tmp_path) == "read\n"
    else:
        assert read(kind, path).startswith("refused:")


@pytest.mark.parametrize("begin", [b"schema: requorum/Inventory/v1\n", b"[etcd]\nm1\n"], ids=["own", "ansible"])
def test_a_huge_inventory_is_refused_for_its_size(
    tmp_path: Path, begin: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A snapshot may be given to -i by mistake. It is not handed to Ansible, which would read all of it."""
    (tmp_path / "ansible-inventory").write_text('#!/bin/sh\n: > "$0.ran"\nexit 1\n')
    (tmp_path / "ansible-inventory").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    path = huge(tmp_path / "hosts", begin)
    assert re.match(f"refused: {path}: (File too large|larger than)", read("inventory", path))
    assert not (tmp_path / "ansible-inventory.ran").exists()


def framed(length: int, crc: int) -> bytes:
    """What looks like the begin of a record of so many bytes."""
    inner = b"\x08\x02\x10" + protowire.varint(crc) + b"\x1a"
    size = length - len(inner) - 4
    pad = -length % 8
    own = bytes([size & 127 | 128, size >> 7 & 127 | 128, size >> 14 & 127 | 128, size >> 21 & 127])
    return length.to_bytes(7, "little") + bytes([0x80 | pad if pad else 0]) + inner + own


def overlapping(count: int) -> bytes:
    """Heads of records of which each ends where another begins that runs to the end: each asks for all of it."""
    width = 24
    ends = [count * width + number * width for number in range(count)] + [2 * count * width] * count
    return b"".join(framed(end - number * width - 8, 0x7FFFFFFF).ljust(width, b"x") for number, end in enumerate(ends))


LOOKALIKES = {
    "heads": lambda: (1 << 19).to_bytes(8, "little") + b"\x08\x02\x10\x01\x1a\x80\x80\x20",
    "overlapping": lambda: overlapping(100_000),
}


@pytest.mark.parametrize("what", LOOKALIKES)
@pytest.mark.parametrize("last", [True, False])
def test_a_value_that_looks_like_a_log(tmp_path: Path, what: str, last: bool) -> None:
    """A client wrote it, and the disk lost the head of the record that carries it."""
    value = LOOKALIKES[what]()
    value *= max(1_400_000 // len(value), 1)
    for pad in range(64):  # the length of the checksum before the value varies too
        entries = [Entry(0, 2, number, b"x" * 100) for number in range(1, 11)]
        entries.append(Entry(0, 2, 11, b"A" * (1024 + pad) + value))
        folder = tmp_path / str(pad)
        path = Path(
            writing.write_wal(
                str(folder),
                member_id=1,
                cluster_id=2,
                marks=[SnapshotRecord(0, 0, None)],
                entries=entries,
                state=HardState(2, 1, 11),
            )
        )
        raw = bytearray(path.read_bytes())
        if raw.find(value[:64]) % 8 == 0:
            break
    else:
        pytest.fail("no padding aligns the value")
    carrier = next(record for record in scan.Scan(str(path), None, None).records() if len(record.data) > 1000)
    raw[carrier.offset : carrier.offset + 512] = bytes(512)
    if last:
        raw[carrier.end :] = bytes(len(raw) - carrier.end)
    path.write_bytes(raw)
    read("wal", folder)
