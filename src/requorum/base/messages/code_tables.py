"""Derive a type from a table of stable codes, so that each code is written once, beside its meaning.

This module also runs on hosts, so it must use only Python 3.8 and the standard library.
"""

from typing import Any, Iterable, Literal


def codes_of(table: Iterable[str], *others: str) -> Any:
    """Return the ``Literal`` type of ``others`` and the keys of ``table``.

    mypy learns the same type from ``release/mypy_plugin.py``, so it rejects a code that the table lacks.
    """
    return Literal[(*others, *table)]
