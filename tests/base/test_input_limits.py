"""Input over a limit is refused before Ansible sees it, and 5,000 hosts are within all limits."""

import os
import shutil
from pathlib import Path

import pytest

from lab.benchmarks import inventory_benchmark
from requorum.base.user_input.input_files import LimitError
from requorum.inventory import find, limits
from requorum.operations import plan, survey
from tests.inventories import SCHEMA, refusal, without_ansible, write  # noqa: F401

pytestmark = pytest.mark.timeout(120)
HOSTS = "[etcd]\nn1\n"
DEEP = "[" * 200_000 + "]" * 200_000
ALIASES = "g0: &g0 {}\n" + "".join(f"g{n + 1}: &g{n + 1} {{children: {{a: *g{n}, b: *g{n}}}}}\n" for n in range(40))
OVER_LIMIT = {
    "own nesting": {"requorum.yaml": f"{SCHEMA}hosts: {DEEP}"},
    "own aliases": {"requorum.yaml": SCHEMA + ALIASES},
    "yaml nesting": {"hosts.yml": f"a: {DEEP}"},
    "json nesting": {"hosts.json": DEEP},
    "json just too deep": {"hosts.json": "[" * 101 + "]" * 101},
    "toml nesting": {"hosts.toml": "a." * 100_000 + "a = 1"},
    "aliases": {"hosts.yml": ALIASES},
    "aliases of a long string": {"hosts.yml": f"a: &a {'x' * 100_000}\nb: [{'*a, ' * 5000}]"},
    "nesting by aliases": {"hosts.yml": "a0: &a0 []\n" + "".join(f"a{n + 1}: &a{n + 1} [*a{n}]\n" for n in range(200))},
    "vars aliases": {"hosts": HOSTS, "group_vars/all.yml": ALIASES},
    "vars of a script": {"hosts": "#!/bin/sh\n", "host_vars/any.yml": ALIASES},
    "range": {"hosts": f"n[1:{'9' * 30}]"},
    "product of ranges": {"hosts.yml": "etcd: {hosts: 'n[0:999][0:999]'}"},
    "many ranges": {"hosts": "".join(f"r{n}-[1:9999]\n" for n in range(999))},
    "repeated range": {"hosts": "n[1:9999]\n" * 999},
    "variables": {"hosts": "n[1:9999]\n[all:vars]\n" + "".join(f"v{n}=a\n" for n in range(2000))},
    "group nesting": {"hosts": "".join(f"[g{n}:children]\ng{n + 1}\n" for n in range(5000)) + "[g5000]"},
    "line": {"hosts": f"n1 a='{'x' * 1_000_000}'"},
    "config line": {"hosts": HOSTS, "ansible.cfg": f"[defaults]\na{' ' * 500_000}b"},
}


def huge(path, size=1 << 40):
    with path.open("wb") as file:
        file.truncate(size)


ENDLESS = {"huge": huge, "pipe": os.mkfifo, "device": lambda path: path.symlink_to("/dev/zero")}


@pytest.fixture
def ansible_ran(tmp_path):
    """Install an ``ansible-inventory`` that fails, and return a function that tells whether it was run."""
    return write(tmp_path, {"bin/ansible-inventory": '#!/bin/sh\n: > "$0.ran"\nexit 1'}).with_suffix(".ran").exists


@pytest.mark.parametrize("case", OVER_LIMIT)
def test_expansion_is_bounded(tmp_path, ansible_ran, case):
    error = refusal(write(tmp_path, OVER_LIMIT[case]))
    assert isinstance(error, LimitError)
    assert "limit of" in error.message
    assert not ansible_ran()


@pytest.mark.parametrize("kind", ENDLESS)
@pytest.mark.parametrize("name", ["prod/more.ini", "prod/group_vars/all.yml", "host_vars/n1", "ansible.cfg"])
def test_huge_or_endless_inventory_file_is_refused(tmp_path, ansible_ran, name, kind):
    write(tmp_path, {"prod/hosts": HOSTS})
    (tmp_path / name).parent.mkdir(exist_ok=True)
    ENDLESS[kind](tmp_path / name)
    assert refusal(tmp_path / "prod").message.startswith(f"{tmp_path / name}: ")
    assert not ansible_ran()


@pytest.mark.parametrize("make", [*ENDLESS.values(), lambda path: path.write_text(DEEP)], ids=[*ENDLESS, "deep"])
def test_limits_apply_to_files_named_on_the_command_line(tmp_path, make):
    make(tmp_path / "file")
    for load in (find.open_inventory, plan.load, survey.load):
        with pytest.raises(LimitError):
            load(tmp_path / "file")


def test_total_directory_size_is_limited(tmp_path):
    for number in range(9):
        huge(tmp_path / f"{number}.ini", 8 << 20)
    assert limits.DIRECTORY_BYTES.unit in refusal(tmp_path).message


def test_a_snapshot_and_a_link_loop_in_the_directory_are_skipped(tmp_path, ansible_ran):
    directory = write(tmp_path, {"prod/hosts": HOSTS}).parent
    huge(directory / "snapshot.db")
    (directory / "loop").symlink_to(".")
    assert any("snapshot.db" in note for note in find.open_inventory(directory).notes)
    assert not ansible_ran()


def test_ansible_output_is_limited(tmp_path):
    files = {"hosts": HOSTS, "bin/ansible-inventory": f"#!/bin/sh\nexec {shutil.which('yes', path=os.defpath)}"}
    assert isinstance(refusal(write(tmp_path, files)), LimitError)


@pytest.mark.parametrize("count", [300, pytest.param(5000, marks=pytest.mark.slow)])
@pytest.mark.parametrize("form", inventory_benchmark.FORMATS)
def test_a_large_inventory_loads_without_ansible(tmp_path, ansible_ran, form, count):
    inventory = find.open_inventory(inventory_benchmark.write(tmp_path / "prod", form, count))
    assert len({host.address.host for host in (*inventory.hosts, *inventory.workers)}) == count
    assert not ansible_ran()


def test_a_large_inventory_with_a_vault_goes_to_ansible(tmp_path, ansible_ran):
    find.open_inventory(
        write(tmp_path, {"hosts": "[etcd]\nn[1:300]", "group_vars/all": "$ANSIBLE_VAULT;1.1;AES256\n61"})
    )
    assert ansible_ran()


def test_each_limit_is_documented():
    page = (Path(__file__).parents[2] / "docs/reference/limits.md").read_text()
    for name, limit in vars(limits).items():
        if name.isupper():
            number = getattr(limit, "maximum", limit)
            assert (f" {number >> 20} MiB" if name.endswith("BYTES") else f" {number:,} ") in page, name
