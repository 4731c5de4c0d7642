"""Files crafted to be expensive are read or rejected in bounded time and memory.

Each reader runs in its own process with CPU and memory limits, so the result does not depend on the machine's load.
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

from requorum.etcd import protowire
from requorum.etcd.messages import Entry, HardState, SnapshotRecord
from requorum.etcd.wal import scan, writing

pytestmark = pytest.mark.timeout(300)
CPU_SECONDS = 60
"""The CPU limit in seconds. The slowest case takes about five."""
MEMORY_BYTES = 1 << 30

READERS = {
    "wal": "from requorum.etcd.wal import waldir; waldir.read_log(sys.argv[1])",
    "db": "from requorum.etcd.mvcc import verify; verify.verify_db(sys.argv[1])",
    "snap": "from requorum.etcd.raft import snapfile; snapfile.read_snap(sys.argv[1])",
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
SCRIPT = """
import sys
from requorum.base.errors import RequorumError
from requorum.etcd.faults import EtcdFileError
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


def set_limits() -> None:
    """Apply the CPU and memory limits to the current process."""
    resource.setrlimit(resource.RLIMIT_CPU, (CPU_SECONDS, CPU_SECONDS))
    resource.setrlimit(resource.RLIMIT_AS, (MEMORY_BYTES, MEMORY_BYTES))


def read(kind: str, *paths: Path) -> str:
    """Read the files in one limited process, and return one line of output per file."""
    argv = [sys.executable, "-c", SCRIPT.format(READERS[kind]), *map(str, paths)]
    result = subprocess.run(argv, capture_output=True, text=True, check=False, preexec_fn=set_limits)
    assert result.returncode == 0, f"status {result.returncode}: {result.stderr[-2000:]}"
    assert len(result.stdout.splitlines()) == len(paths)
    return result.stdout


ALIASES = "a0: &a0 [x, x, x, x, x, x, x, x, x]\n" + "".join(
    f"a{n}: &a{n} [{', '.join([f'*a{n - 1}'] * 9)}]\n" for n in range(1, 12)
)
"""A few lines of YAML that expand to billions of values."""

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
    "a unit with many continuation lines": ("unit", "[Service]\nExecStart=" + "a 'b' \\\n" * 500_000),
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
def test_crafted_text_stays_within_limits(tmp_path: Path, name: str) -> None:
    kind, text = CRAFTED[name]
    path = tmp_path / ("hosts" if text.startswith("[etcd") else "x.yaml")
    path.write_text(text)
    read(kind, path)


FRAGMENTS = {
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
@pytest.mark.parametrize("kind", FRAGMENTS)
def test_repeated_syntax_fragments_stay_within_limits(tmp_path: Path, kind: str) -> None:
    """The inputs are large enough to expose parsing that takes superlinear time."""
    rng = random.Random(f"{kind} {os.environ.get('REQUORUM_SEED', '')}")
    for number in range(12):
        size = SIZES.get(kind, 20_000)
        text = "".join(rng.choices(FRAGMENTS[kind], k=rng.randrange(6)))
        for _ in range(rng.randrange(1, 4)):
            fragment = "".join(rng.choices(FRAGMENTS[kind], k=rng.randrange(1, 5)))
            text += fragment * rng.randrange(1, size // len(fragment))
        (tmp_path / f"{number}.yaml").write_text(text)
    read(kind, *sorted(tmp_path.iterdir()))


def write_sparse(path: Path, begin: bytes = b"x") -> Path:
    """Write a sparse file of 8 TiB."""
    with path.open("wb") as file:
        file.write(begin)
        file.truncate(8 << 40)
    return path


@pytest.mark.parametrize("kind", READERS)
def test_sparse_terabyte_file_is_not_loaded_into_memory(tmp_path: Path, kind: str) -> None:
    """A WAL is read as damaged. All other files are refused."""
    path = write_sparse(tmp_path / f"{0:016x}-{0:016x}.wal")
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
    path = write_sparse(tmp_path / "hosts", begin)
    assert re.match(f"refused: {path}: (File too large|larger than)", read("inventory", path))
    assert not (tmp_path / "ansible-inventory.ran").exists()


def fake_header(length: int, crc: int) -> bytes:
    """Return a fake header for a WAL record of ``length`` bytes."""
    inner = b"\x08\x02\x10" + protowire.varint(crc) + b"\x1a"
    size = length - len(inner) - 4
    pad = -length % 8
    size_varint = bytes([size & 127 | 128, size >> 7 & 127 | 128, size >> 14 & 127 | 128, size >> 21 & 127])
    return length.to_bytes(7, "little") + bytes([0x80 | pad if pad else 0]) + inner + size_varint


def overlapping(count: int) -> bytes:
    """Return fake record headers, each leading to a second record that extends to the end of the data."""
    width = 24
    ends = [count * width + number * width for number in range(count)] + [2 * count * width] * count
    return b"".join(
        fake_header(end - number * width - 8, 0x7FFFFFFF).ljust(width, b"x") for number, end in enumerate(ends)
    )


LOOKALIKES = {
    "heads": lambda: (1 << 19).to_bytes(8, "little") + b"\x08\x02\x10\x01\x1a\x80\x80\x20",
    "overlapping": lambda: overlapping(100_000),
}


@pytest.mark.slow
@pytest.mark.parametrize("kind", LOOKALIKES)
@pytest.mark.parametrize("last", [True, False])
def test_value_that_imitates_wal_records_stays_within_limits(tmp_path: Path, kind: str, last: bool) -> None:
    """A client wrote the value, and the header of the record that contains it is zeroed."""
    value = LOOKALIKES[kind]()
    value *= max(1_400_000 // len(value), 1)
    for pad in range(64):  # the length of the checksum before the value varies too
        entries = [Entry(0, 2, number, b"x" * 100) for number in range(1, 11)]
        entries.append(Entry(0, 2, 11, b"A" * (1024 + pad) + value))
        directory = tmp_path / str(pad)
        path = Path(
            writing.write_wal(
                str(directory),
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
    read("wal", directory)
