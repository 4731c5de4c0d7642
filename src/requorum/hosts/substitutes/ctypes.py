"""Substitute for ``ctypes`` that exposes no C functions. Every caller has a fallback for a missing function."""

from __future__ import annotations


class CDLL:
    """A library in which every lookup raises AttributeError."""

    def __init__(self, name: str | None, *, use_errno: bool = False) -> None:
        pass
