"""Make ``dataclass`` accept ``slots`` and ``kw_only`` before Python 3.10. The agent imports this module first.

``slots`` is ignored. With ``kw_only``, a required field may follow an optional one, which older versions reject.
Required fields therefore get a dummy default of None; callers always pass a real value.
"""

from __future__ import annotations

import dataclasses
import sys
from typing import Any

_original_dataclass = dataclasses.dataclass


def _dataclass(cls: Any = None, *, slots: bool = False, kw_only: bool = False, **options: Any) -> Any:
    def decorate(cls: Any) -> Any:
        if kw_only:
            for name in vars(cls).get("__annotations__", {}):
                if name not in vars(cls):
                    setattr(cls, name, None)
        return _original_dataclass(cls, **options)

    return decorate if cls is None else decorate(cls)


if sys.version_info < (3, 10):
    dataclasses.dataclass = _dataclass
