"""The agent on python3-minimal, and the substitutes for the modules that it lacks, compared with the real ones."""

import dataclasses
import http.server
import json
import shlex
import subprocess
import sys
import threading
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from lab.tools import python38
from requorum.hosts.substitutes import dataclasses as our_dataclasses
from requorum.hosts.substitutes import json as our_json
from requorum.hosts.substitutes import shlex as our_shlex
from requorum.hosts.system import append_only, commands, files, net
from requorum.survey.readers import data_dir
from tests.hosts.test_agent import Agent, _bundled_paths

MINIMAL = """
__future__ _collections_abc _compat_pickle _py_abc _sitebuiltins _strptime _threading_local _weakrefset abc argparse ast base64
bisect calendar codecs collections compileall configparser contextlib copy copyreg csv datetime dis email encodings enum filecmp
fnmatch functools genericpath getopt glob hashlib heapq imp importlib inspect io ipaddress keyword linecache locale logging opcode
operator optparse os pathlib pickle pkgutil platform posixpath py_compile quopri random re reprlib runpy selectors signal site
socket sre_compile sre_constants sre_parse ssl stat string stringprep struct subprocess sysconfig tempfile textwrap threading
token tokenize traceback tracemalloc types typing urllib uu warnings weakref zipfile zipimport
_hashlib _ssl _bisect _blake2 _csv _datetime _heapq _md5 _opcode _pickle _posixsubprocess _random _sha1 _sha256 _sha3 _sha512
_socket _struct array binascii fcntl grp math select unicodedata zlib
_bootlocale _colorize _sha2 _opcode_metadata _py_warnings _ast_unparse annotationlib compression _math_integer
"""
"""Debian 12's libpython3.11-minimal, the extensions that its interpreter has built in, and what other versions need for those."""


def minimal_agent(root, python=sys.executable):
    """Start an agent whose Python can import only the modules of python3-minimal."""
    library = root / "library"
    library.mkdir()
    result = subprocess.run([python, "-I", "-S", "-c", "import sys; print(*sys.path)"], capture_output=True, check=True)
    for directory in filter(Path.is_dir, map(Path, result.stdout.decode().split())):
        for module in directory.iterdir():
            if module.name.partition(".")[0] in MINIMAL.split():
                (library / module.name).symlink_to(module)
    preamble = f"import os, sys; sys.path[:] = [{str(library)!r}]\n"
    # Debian's interpreters have it; conda's are built for an older C library.
    preamble += (
        f"if not hasattr(os, 'memfd_create'): os.memfd_create = lambda _: os.open({str(root)!r}, os.O_TMPFILE | 2)\n"
    )
    return Agent(root, python, preamble)


@pytest.fixture
def agent(tmp_path):
    started = minimal_agent(tmp_path)
    yield started
    started.end()


def test_every_module_that_is_sent_imports(agent):
    """A module that begins to use more of the standard library needs a substitute for it."""
    for path in _bundled_paths():
        module = ".".join(("requorum", *path.with_suffix("").parts)).removesuffix(".__init__")
        request = {"id": 1, "call": f"{module}:__dir__", "args": {"tuple": []}, "kwargs": {"dict": []}}
        agent.child.stdin.write(json.dumps(request).encode() + b"\n")
        agent.child.stdin.flush()
        assert "error" not in (response := agent.read_response()) or module == "requorum", (module, response)


@pytest.mark.parametrize("old", [False, pytest.param(True, marks=pytest.mark.slow)], ids=["this version", "3.8"])
def test_agent_returns_the_same_evidence_as_a_local_read(tmp_path, disks, old):
    agent = minimal_agent(tmp_path, python38.cpython() if old else sys.executable)
    try:
        assert read_with(agent.call, disks) == read_with(lambda read, *args, **kw: read(*args, **kw), disks)
    finally:
        agent.end()


def read_with(call, root):
    return call(data_dir.read_member, str(root / "m1/data"), str(root / "m1/data/member/wal"), in_full=True)


def test_files_and_commands_work_without_ctypes_and_shutil(agent, tmp_path):
    tree, outside = tmp_path / "tree", tmp_path / "outside"
    (tree / "deep").mkdir(parents=True)
    outside.mkdir()
    (tree / "deep/link").symlink_to(outside)
    agent.call(append_only.reserve, outside / "journal", 1 << 20)
    assert (outside / "journal").stat().st_size == 0
    assert (outside / "journal").stat().st_blocks * 512 >= 1 << 20
    with pytest.raises(FileExistsError):
        agent.call(files.rename_durably, tree, outside)
    agent.call(files.remove_created, tree)
    assert (tree.exists(), (outside / "journal").exists()) == (False, True)
    assert "KILL" in agent.call(commands.run, ["setpriv", "--dump"], seconds=30).out, (
        "the command must be killed when the agent exits"
    )
    with pytest.raises(commands.NotFound):
        agent.call(commands.run, [tmp_path / "missing"], seconds=30)


def test_health_probe_works_without_the_http_package(agent):
    class Health(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(200)
            self.end_headers()
            self.wfile.write(b'{"health": "true"}')

    with http.server.HTTPServer(("127.0.0.1", 0), Health) as server:
        threading.Thread(target=server.handle_request, daemon=True).start()
        url = f"http://127.0.0.1:{server.server_port}"
        assert agent.call(net.probe_health, url, "", "", "") is True
    assert agent.call(net.probe_health, url, "", "", "") is False


TEXT = st.text(st.characters())
VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | TEXT,
    lambda inner: st.lists(inner) | st.dictionaries(TEXT, inner),
    max_leaves=8,
)
TOKENS = [*'[]{},:" \n\\-.e019', '"a"', "null", "true", "NaN", "\\u", "d83d", "\\ude00", "\\n", "é"]


def parsed(loads, text):
    try:
        return repr(loads(text))
    except ValueError:
        return "invalid"


@given(VALUES)
def test_json_substitute_matches_on_valid_values(value):
    assert our_json.dumps(value) == json.dumps(value)
    for text in (json.dumps(value, indent=1), json.dumps(value, ensure_ascii=False).encode(errors="surrogatepass")):
        assert parsed(our_json.loads, text) == parsed(json.loads, text)


@given(st.lists(st.sampled_from(TOKENS), max_size=8).map("".join))
def test_json_substitute_matches_on_malformed_text(text):
    for document in (text, f"[{text}]", f'"{text}"', f'{{"a":{text}}}'):
        assert parsed(our_json.loads, document) == parsed(json.loads, document)


@given(st.lists(st.text()))
def test_shlex_substitute_quotes_identically(words):
    assert our_shlex.join(words) == shlex.join(words)


@pytest.mark.parametrize("module", [dataclasses, our_dataclasses])
def test_dataclasses_substitute_behaves_identically(module):
    @module.dataclass(frozen=True, slots=True, kw_only=True)
    class Value:
        size: int = 1
        name: str

    @module.dataclass
    class Mutable:
        items: list = module.field(default_factory=list)

    value = Value(name="a")
    assert {value, Value(name="a"), module.replace(value, size=2)} == {value, Value(name="a", size=2)}
    assert [field.name for field in module.fields(value)] == ["size", "name"]
    assert Mutable().items is not Mutable().items
    assert Mutable([1]) == Mutable([1]) != Mutable()
    with pytest.raises(AttributeError):
        value.size = 3
    for wrong in (Value, lambda: Value(1, "a"), lambda: hash(Mutable())):
        with pytest.raises(TypeError):
            wrong()
