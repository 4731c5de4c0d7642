"""Build the in-memory zip archive that is sent to hosts: the agent's modules, their scripts and CRC-32C libraries."""

import functools
import importlib.util
import io
import threading
import zipfile
from pathlib import Path

import requorum
from requorum.etcd import checksum

SENT = (
    "base/__init__.py",
    "base/errors.py",
    "base/messages/__init__.py",
    "base/messages/code_tables.py",
    "base/messages/error_codes.py",
    "base/messages/hint.py",
    "base/messages/message.py",
    "base/runtime/__init__.py",
    "base/runtime/barrier.py",
    "base/runtime/polling.py",
    "base/shell/__init__.py",
    "base/shell/expansion.py",
    "base/shell/interpreter.py",
    "base/shell/shell_scripts.py",
    "base/shell/shellwords.py",
    "base/shell/syntax.py",
    "base/shell/words.py",
    "deployments/*/__init__.py",
    "deployments/*/values.py",
    "deployments/__init__.py",
    "deployments/config.py",
    "deployments/run_names.py",
    "deployments/traits.py",
    "deployments/values.py",
    "etcd/**/*.py",
    "hosts/__init__.py",
    "hosts/credentials.py",
    "hosts/etcd_programs/*.py",
    "hosts/location.py",
    "hosts/parallel.py",
    "hosts/rpc/__init__.py",
    "hosts/rpc/agent.py",
    "hosts/rpc/codec.py",
    "hosts/rpc/py38_compat.py",
    "hosts/rpc/sequence.py",
    "hosts/ssh/__init__.py",
    "hosts/ssh/address.py",
    "hosts/system/*.py",
    "hosts/timeouts.py",
    "hosts/workload_target.py",
    "runs/__init__.py",
    "runs/kubernetes/__init__.py",
    "runs/kubernetes/calls.py",
    "runs/workbench/__init__.py",
    "runs/workbench/build.py",
    "runs/workbench/containerd_root.py",
    "runs/workbench/restore.py",
    "runs/workbench/rewind.py",
    "survey/__init__.py",
    "survey/evidence/__init__.py",
    "survey/evidence/codes.py",
    "survey/evidence/comparisons.py",
    "survey/evidence/host.py",
    "survey/evidence/leftovers.py",
    "survey/evidence/model.py",
    "survey/evidence/node.py",
    "survey/evidence/packing.py",
    "survey/evidence/salvage.py",
    "survey/evidence/shutdown_record.py",
    "survey/evidence/start.py",
    "survey/evidence/stores.py",
    "survey/readers/*.py",
)
"""The modules that are sent to hosts. They may import only each other and Python 3.8's standard library."""

SUBSTITUTES = "hosts/substitutes"
"""The directory of replacements for modules that ``python3-minimal`` lacks. It comes last in the host's ``sys.path``."""

PACKAGED_LIBRARIES = Path(__file__).with_name("crc32c")
"""The directory in which the deb, rpm, image and .pyz keep a ``crc32c`` extension for each CPU, as ``CPU/NAME.so``.

An installation from the wheel or from a clone lacks this directory, and has only the extension for its own CPU.
"""
PACKAGED_CPUS = ("x86_64", "aarch64")
"""The CPU architectures that those packages support."""


_BUILD_LOCK = threading.Lock()


def archive_bytes() -> bytes:
    """Return the zip archive of the agent's code. It is built only once, even if several threads request it."""
    with _BUILD_LOCK:
        return _build_archive()


@functools.cache
def _build_archive() -> bytes:
    root = Path(requorum.__file__).parent
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w", zipfile.ZIP_DEFLATED, compresslevel=1) as archive:
        archive.writestr("requorum/__init__.py", "")  # hosts do not need the aliases of the Python API
        for pattern in (*SENT, f"{SUBSTITUTES}/**/*.py"):
            paths = sorted(root.glob(pattern))
            assert paths, pattern
            for path in paths:
                name = f"requorum/{path.relative_to(root)}"
                source = path.read_bytes()
                archive.writestr(name, source)
                if compiled := _cached_bytecode(path, source):
                    archive.writestr(f"{name}c", compiled)
        for package in sorted({Path(pattern).parent for pattern in SENT}):
            for path in sorted(root.glob(f"{package}/scripts/*.sh")):
                archive.writestr(f"requorum/{path.relative_to(root)}", path.read_bytes())
        for cpu, library in crc32c_libraries().items():
            archive.writestr(f"{checksum.BUNDLED_LIBRARIES}/{cpu}.so", library.read_bytes())
            archive.writestr(f"{checksum.BUNDLED_LIBRARIES}/{cpu}.suffix", "".join(library.suffixes))
    return buffer.getvalue()


def crc32c_libraries() -> dict[str, Path]:
    """Return the ``crc32c`` extension to send for each CPU architecture that this installation has one for."""
    libraries = {path.parent.name: path for path in sorted(PACKAGED_LIBRARIES.glob("*/*.so"))}
    own_cpu, own = checksum.cpu_of_this_python(), importlib.util.find_spec("crc32c._crc32c")
    if own_cpu and own is not None and own.origin:
        libraries[own_cpu] = Path(own.origin)
    return libraries


def slow_crc_warning(cpu: object) -> str:
    """Return the warning for a host that could load no CRC-32C library. ``cpu`` is the architecture that it reported."""
    problem = "WAL checksums are computed in pure Python, which takes about 15 s for each 64 MB segment"
    remedy = "install the crc32c module for the host's Python (the Debian package is python3-crc32c)"
    if cpu in PACKAGED_CPUS and cpu not in crc32c_libraries():
        return (
            f"{problem}, because this installation of requorum has no CRC library for {cpu}; "
            f"use requorum's deb, rpm, image or .pyz, or {remedy}"
        )
    return f"{problem}, because the host's Python cannot load requorum's CRC library; {remedy}"


def _cached_bytecode(path: Path, source: bytes) -> bytes:
    """Return a module's cached bytecode, or empty bytes if the cache is missing or stale.

    The result is an unchecked hash-based pyc (PEP 552). A host with the same Python version can then skip compilation,
    and other versions ignore the bytecode.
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
def reject(reason):
    sys.stderr.write("requorum: Python %d.%d %s\\n" % (sys.version_info[:2] + (reason,)))
    sys.exit(97)
if sys.version_info < (3, 8): reject("is older than 3.8")
# PyPy lacks many system calls, and does not close a file when its last reference is dropped.
if sys.implementation.name != "cpython": reject("is %s, not CPython" % sys.implementation.name)
try:
    import gc
    gc.set_threshold(20000)
    import array, base64, calendar, contextlib, fcntl, hashlib, importlib.util, os, pickle, random, signal
    import pwd, select, socket, ssl, struct, subprocess, threading, typing, urllib.parse, zipimport, zlib
    for name in ("pathlib", "tempfile"):  # importing these may need a substitute
        if not importlib.util.find_spec(name): reject("has no module " + name)
    for name in ("O_ACCMODE", "SEEK_DATA", "ST_RDONLY", "fork", "listxattr", "posix_fallocate", "preadv", "statvfs"):
        if not hasattr(os, name): reject("has no os." + name)
    if not hasattr(os, "memfd_create"):  # a Python built against an old C library
        import ctypes
        if not hasattr(ctypes.CDLL(None), "memfd_create"): reject("has no memfd_create")
        os.memfd_create = lambda name: ctypes.CDLL(None).memfd_create(name.encode(), 1)
    fd = os.memfd_create("requorum")
    os.stat("/proc/self/fd/%d" % fd)
except ImportError as err:
    reject("has no module %s" % err.name)
except Exception as err:
    reject("does not work: %r" % err)
sys.dont_write_bytecode = True
size = int(sys.stdin.buffer.readline())
with open(fd, "wb", closefd=False) as file: file.write(sys.stdin.buffer.read(size))
sys.path.insert(0, "/proc/self/fd/%d" % fd)
sys.path.append("/proc/self/fd/%d/requorum/hosts/substitutes" % fd)
try:
    import ctypes
except ImportError:  # the package is installed without its C extension
    import requorum.hosts.substitutes.ctypes
    sys.modules["ctypes"] = requorum.hosts.substitutes.ctypes
import requorum.hosts.rpc.py38_compat
from requorum.hosts.rpc import agent
agent.main()
"""
"""The bootstrap code that the host's Python runs to load the agent from standard input.

An unsuitable interpreter prints the reason and exits with status 97. It leaves the input unread for the next
interpreter that is tried.
"""
