"""Detect operating system features. Hosts run Linux, but the operator's machine may run macOS."""

import os

from requorum.base.errors import UsageError


def has_proc() -> bool:
    """Return whether this machine has a Linux /proc file system."""
    return os.path.isdir("/proc/self/fd")


def require_linux(feature: str, hint: str = "run this command on a Linux machine") -> None:
    """Raise UsageError unless this machine runs Linux with /proc. The message names ``feature``."""
    if not has_proc():
        raise UsageError(
            f"{feature} needs Linux with /proc; this machine runs {os.uname().sysname} and has no /proc",
            changed="nothing was changed",
            hint=hint,
        )


def can_chown() -> bool:
    """Return whether this process has the right to give files away. In a container, even root may lack it."""
    try:
        with open("/proc/self/status") as file:
            return any(line.startswith("CapEff:") and int(line.split()[1], 16) & 1 for line in file)
    except OSError:
        return os.geteuid() == 0
