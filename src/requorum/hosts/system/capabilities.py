"""What the operating system offers. Hosts run Linux; the operator's machine may run macOS."""

import os

from requorum.errors import UsageError


def has_proc() -> bool:
    """Return whether Linux's /proc describes this machine's processes."""
    return os.path.isdir("/proc/self/fd")


def require_linux(feature: str, hint: str = "run this command on a Linux machine") -> None:
    """Raise UsageError if this machine cannot provide ``feature``."""
    if not has_proc():
        raise UsageError(
            f"{feature} needs Linux with /proc; this machine runs {os.uname().sysname} and has no /proc",
            changed="nothing was changed",
            hint=hint,
        )
