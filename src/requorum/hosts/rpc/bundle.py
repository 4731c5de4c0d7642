"""What is sent to a host: the modules that run there, as one zip in memory, and the fast CRC-32C where it fits."""

import functools
import importlib.util
import io
import threading
import zipfile
from pathlib import Path

import requorum

SENT = (
    "error_codes.py",
    "errors.py",
    "shell_scripts.py",
    "shellwords.py",
    "polling.py",
    "deployments/__init__.py",
    "deployments/config.py",
    "deployments/run_names.py",
    "deployments/values.py",
    "deployments/*/__init__.py",
    "deployments/*/values.py",
    "etcd/*.py",
    "etcdfiles/**/*.py",
    "evidence/__init__.py",
    "evidence/codes.py",
    "evidence/leftovers.py",
    "evidence/model.py",
    "evidence/shutdown_record.py",
    "hosts/__init__.py",
    "hosts/credentials.py",
    "hosts/parallel.py",
    "hosts/timeouts.py",
    "hosts/rpc/__init__.py",
    "hosts/rpc/agent.py",
    "hosts/rpc/codec.py",
    "hosts/rpc/py38_compat.py",
    "hosts/ssh/__init__.py",
    "hosts/ssh/address.py",
    "hosts/system/*.py",
    "kubernetes/__init__.py",
    "kubernetes/calls.py",
    "survey/__init__.py",
    "survey/readers/*.py",
    "workbench/__init__.py",
    "workbench/build.py",
)
"""Nothing of these imports anything but the others and Python 3.8's standard library."""

SUBSTITUTES = "hosts/substitutes"
"""The directory with what ``python3-minimal`` lacks. :data:`BOOT` puts it at the end of the host's ``sys.path``."""

LIBRARY = "requorum/libcrc32c.so"
"""The extension module of the ``crc32c`` package: its plain C functions can be called by any Python of the same kind of
machine."""
SUFFIX = "requorum/libcrc32c.suffix"
"""Says which Python it was built for: that one can import it."""


_MAKING = threading.Lock()


def made() -> bytes:
    """The zip; made once, although all hosts ask at the same time."""
    with _MAKING:
        return _zipped()


@functools.cache
def _zipped() -> bytes:
    top = Path(requorum.__file__).parent
    out = io.BytesIO()
    with zipfile.ZipFile(out, "w", zipfile.ZIP_DEFLATED, compresslevel=1) as zipped:
        zipped.writestr("requorum/__init__.py", "")  # hosts do not need the aliases of the Python API
        for pattern in (*SENT, f"{SUBSTITUTES}/**/*.py"):
            paths = sorted(top.glob(pattern))
            assert paths, pattern
            for path in paths:
                name = f"requorum/{path.relative_to(top)}"
                source = path.read_bytes()
                zipped.writestr(name, source)
                if compiled := _compiled(path, source):
                    zipped.writestr(f"{name}c", compiled)
        for package in sorted({Path(pattern).parent for pattern in SENT}):
            for path in sorted(top.glob(f"{package}/scripts/*.sh")):
                zipped.writestr(f"requorum/{path.relative_to(top)}", path.read_bytes())
        spec = importlib.util.find_spec("crc32c._crc32c")
        if spec is not None and spec.origin:
            zipped.writestr(LIBRARY, Path(spec.origin).read_bytes())
            zipped.writestr(SUFFIX, "".join(Path(spec.origin).suffixes))
    return out.getvalue()


def _compiled(path: Path, source: bytes) -> bytes:
    """A module as this Python has compiled it, where it has: one of the same version there need not do it again.

    Marked as belonging to this very source (an unchecked hash-based pyc, PEP 552); other versions pass it over.
    """
    try:
        raw = Path(importlib.util.cache_from_source(str(path))).read_bytes()
        info = path.stat()
    except (OSError, NotImplementedError):
        return b""
    flags, mtime, size = (int.from_bytes(raw[offset : offset + 4], "little") for offset in (4, 8, 12))
    fresh = raw[:4] == importlib.util.MAGIC_NUMBER and flags == 0
    if not fresh or mtime != int(info.st_mtime) & 0xFFFFFFFF or size != info.st_size & 0xFFFFFFFF:
        return b""
    return raw[:4] + (1).to_bytes(4, "little") + importlib.util.source_hash(source) + raw[16:]


BOOT = """
import sys
def none(why):
    sys.stderr.write("requorum: its Python %d.%d %s\\n" % (sys.version_info[:2] + (why,)))
    sys.exit(97)
if sys.version_info < (3, 8): none("is older than 3.8")
# PyPy lacks many system calls, and does not close a file when its last reference is dropped.
if sys.implementation.name != "cpython": none("is %s, not CPython" % sys.implementation.name)
try:
    import gc
    gc.set_threshold(20000)
    import array, base64, calendar, contextlib, fcntl, hashlib, importlib.util, os, pickle, random, signal
    import pwd, select, socket, ssl, struct, subprocess, threading, typing, urllib.parse, zipimport, zlib
    for name in ("pathlib", "tempfile"):  # importing these may need a substitute
        if not importlib.util.find_spec(name): none("has no module " + name)
    for name in ("O_ACCMODE", "SEEK_DATA", "ST_RDONLY", "fork", "listxattr", "posix_fallocate", "preadv", "statvfs"):
        if not hasattr(os, name): none("has no os." + name)
    if not hasattr(os, "memfd_create"):  # a Python built against an old C library
        import ctypes
        if not hasattr(ctypes.CDLL(None), "memfd_create"): none("has no memfd_create")
        os.memfd_create = lambda name: ctypes.CDLL(None).memfd_create(name.encode(), 1)
    fd = os.memfd_create("requorum")
    os.stat("/proc/self/fd/%d" % fd)
except ImportError as err:
    none("has no module %s" % err.name)
except Exception as err:
    none("does not work: %r" % err)
sys.dont_write_bytecode = True
size = int(sys.stdin.buffer.readline())
with open(fd, "wb", closefd=False) as file: file.write(sys.stdin.buffer.read(size))
sys.path.insert(0, "/proc/self/fd/%d" % fd)
sys.path.append("/proc/self/fd/%d/requorum/hosts/substitutes" % fd)
try:
    import ctypes
except ImportError:  # the package is there, but not its C extension
    import requorum.hosts.substitutes.ctypes
    sys.modules["ctypes"] = requorum.hosts.substitutes.ctypes
import requorum.hosts.rpc.py38_compat
from requorum.hosts.rpc import agent
agent.main()
"""
"""What the host's Python is started with; status 97: this Python will not do, and it says why.

It decides that before it reads its input, which the next Python on the host then needs."""
