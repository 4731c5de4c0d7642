"""With this directory on PYTHONPATH, the interpreter lacks the calls and paths that macOS lacks."""

import builtins
import ctypes
import errno
import fcntl
import io
import os
import re
import signal
import socket
import time

LINUX_ONLY = {
    os: r"posix_fa.*|POSIX_FADV.*|sched_.etaffinity|.*xattr|memfd_create|O_(TMPFILE|PATH|DIRECT|NOATIME)|waitid|pidfd_open"
    r"|fdatasync|pipe2|copy_file_range|splice|eventfd|getrandom|.etres.id|unshare|setns",
    errno: r"EUCLEAN|ENOMEDIUM|EREMOTEIO|EBADFD|ENOKEY",
    fcntl: r"F_.ETPIPE_SZ|F_.*SEAL.*|FICLONE.*",
    signal: r"SIGRT.*|SIGPWR|sigtimedwait|sigwaitinfo|pidfd_send_signal",
    socket: r"SO_PEERCRED|TCP_KEEPIDLE|TCP_USER_TIMEOUT|AF_NETLINK|SOCK_CLOEXEC",
    time: r"CLOCK_BOOTTIME",
}
HIDDEN = re.compile(r"/(proc|sys|dev/shm|etc/machine-id|usr/bin/setpriv|bin/setpriv)(/|$)")


class Library(ctypes.CDLL):
    def __getattr__(self, name):
        if name in ("prctl", "renameat2", "fallocate", "fallocate64", "memfd_create"):
            raise AttributeError(name)
        return super().__getattr__(name)


def hiding(function):
    def call(path=".", *args, **kwargs):
        if not isinstance(path, int) and HIDDEN.match(os.fsdecode(path)):
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)
        return function(path, *args, **kwargs)

    return call


for module, pattern in LINUX_ONLY.items():
    for name in filter(re.compile(pattern).fullmatch, dir(module)):
        delattr(module, name)
ctypes.CDLL = Library
if not os.environ.get("KEEP_PROC"):
    builtins.open = io.open = hiding(io.open)
    for name in ("open", "stat", "lstat", "listdir", "scandir", "readlink"):
        setattr(os, name, hiding(getattr(os, name)))
