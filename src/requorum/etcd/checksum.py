"""The two checksums etcd's files use: CRC-32C (Castagnoli) and FNV-1a 64."""

import ctypes
import importlib.machinery
import importlib.util
import os
from typing import Any, Callable, List, Optional, Union

Buffer = Union[bytes, bytearray, memoryview]

BUNDLED_LIBRARIES = "requorum/crc32c"
"""The directory of the ``crc32c`` extensions in the archive that is sent to hosts.

For each CPU architecture, ``CPU.so`` is the extension and ``CPU.suffix`` holds its ABI suffix. A Python with the same
suffix can import the extension. Any other Python on that architecture can load it as a C library.
"""

_CASTAGNOLI = 0x82F63B78
"""The CRC-32C polynomial in reversed bit order, without its highest term."""


def _make_table() -> List[int]:
    table = []
    for n in range(256):
        for _ in range(8):
            n = (n >> 1) ^ _CASTAGNOLI if n & 1 else n >> 1
        table.append(n)
    return table


_TABLE = _make_table()


def crc32c_python(data: Buffer, seed: int = 0) -> int:
    """Compute the CRC-32C of ``data``, continuing from ``seed``. This is the fallback for hosts without the C library."""
    crc = seed ^ 0xFFFFFFFF
    table = _TABLE
    for byte in bytes(data):
        crc = (crc >> 8) ^ table[(crc ^ byte) & 0xFF]
    return crc ^ 0xFFFFFFFF


def _from_package() -> Optional[Callable[..., int]]:
    try:
        from crc32c import crc32c as fast
    except ImportError:
        return None
    function: Callable[..., int] = fast
    return function


def cpu_of_this_python() -> str:
    """Return the CPU architecture that this Python was built for, such as ``x86_64``, or "" if it is not on Linux.

    This can differ from the kernel's architecture, as on a 64-bit board with a 32-bit system.
    """
    parts = importlib.machinery.EXTENSION_SUFFIXES[0].split("-")  # .cpython-311-x86_64-linux-gnu.so
    return parts[parts.index("linux") - 1] if "linux" in parts else ""


def _read_bundled(extension: str) -> bytes:
    """Read the ``so`` or ``suffix`` file of this architecture's crc32c library from the zip bundle of this module.

    Raises AttributeError or OSError if the module was not loaded from a bundle, or if the file is missing.
    """
    loader = globals()["__loader__"]
    return bytes(loader.get_data(f"{loader.archive}/{BUNDLED_LIBRARIES}/{cpu_of_this_python()}.{extension}"))


def _library_path() -> str:
    """Copy the bundled crc32c library to an in-memory file, and return its path."""
    raw, fd = _read_bundled("so"), os.memfd_create("crc32c")
    with open(fd, "wb", closefd=False) as file:
        file.write(raw)
    return f"/proc/self/fd/{fd}"


def _from_extension() -> Optional[Callable[..., int]]:
    """Load the bundled crc32c library as an extension module, if it was built for this Python's ABI.

    Calling the extension takes a third of the time of a ctypes call.
    """
    try:
        if _read_bundled("suffix").decode() != importlib.machinery.EXTENSION_SUFFIXES[0]:
            return None
        loader = importlib.machinery.ExtensionFileLoader("_crc32c", _library_path())
        module = importlib.util.module_from_spec(
            importlib.machinery.ModuleSpec(loader.name, loader, origin=loader.path)
        )
        loader.exec_module(module)
        function: Callable[..., int] = module.crc32c
    except (AttributeError, ImportError, OSError):
        return None
    return function


def _c_function(library: Any) -> Any:
    """Return the library's function for this CPU: the CRC instructions of x86-64 or arm64, or else lookup tables."""
    if hasattr(library, "_crc32c_intel_probe") and library._crc32c_intel_probe():
        library.crc32c_init_hw_adler()
        return library._crc32c_hw_adler
    if hasattr(library, "_crc32c_arm64_probe") and library._crc32c_arm64_probe():
        return library._crc32c_hw_arm64
    return library._crc32c_sw_slicing_by_8


def _from_ctypes() -> Optional[Callable[..., int]]:
    """Load the bundled crc32c library through ctypes, which works with any Python on the same architecture."""
    try:
        function = _c_function(ctypes.CDLL(_library_path()))
    except (AttributeError, OSError):
        return None
    function.argtypes = [ctypes.c_uint32, ctypes.c_char_p, ctypes.c_ulong]
    function.restype = ctypes.c_uint32

    def fast(data: Buffer, seed: int = 0) -> int:
        raw = bytes(data)
        return int(function(seed ^ 0xFFFFFFFF, raw, len(raw))) ^ 0xFFFFFFFF

    return fast if fast(b"123456789") == 0xE3069283 and fast(b"6789", fast(b"12345")) == 0xE3069283 else None


def _fastest_crc32c() -> Callable[..., int]:
    return _from_package() or _from_extension() or _from_ctypes() or crc32c_python


crc32c: Callable[..., int] = _fastest_crc32c()
"""The fastest available CRC-32C function. ``crc32c(data, seed)`` continues from the checksum ``seed``."""


def crc32c_combine(first: int, second: int, size: int) -> int:
    """Return the CRC-32C of two concatenated buffers, given the CRC of each and the ``size`` of the second in bytes.

    The first CRC is multiplied by x ** (8 * size), modulo the polynomial.
    """
    power, square = 1 << 31, 1 << 23  # 1, and x to the power of 8
    while size:
        if size & 1:
            power = _multiply(power, square)
        square = _multiply(square, square)
        size >>= 1
    return _multiply(power, first) ^ second


def _multiply(left: int, right: int) -> int:
    product = 0
    for bit in range(31, -1, -1):
        if left >> bit & 1:
            product ^= right
        right = (right >> 1) ^ _CASTAGNOLI if right & 1 else right >> 1
    return product


def fnv1a64(data: Buffer) -> int:
    """Compute the 64-bit FNV-1a hash, which bbolt uses as the checksum of a meta page."""
    value = 0xCBF29CE484222325
    for byte in bytes(data):
        value = ((value ^ byte) * 0x100000001B3) & 0xFFFFFFFFFFFFFFFF
    return value
