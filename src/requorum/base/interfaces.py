"""The only way from the core to the features.

Each name below is a module that lists what the core may use of one feature. It is imported on first use, so a caller
first checks that the cluster needs it. The linter rejects every other import of a feature from the core.
"""

import importlib
from types import ModuleType
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from requorum.features.backups import interface as backups
    from requorum.features.backups.reading import interface as stores
    from requorum.features.objects import interface as objects
    from requorum.features.power import interface as power
    from requorum.features.salvage import interface as salvage

    __all__ = ["backups", "objects", "power", "salvage", "stores"]
else:

    def __getattr__(name: str) -> ModuleType:
        if name not in MODULES:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return importlib.import_module(MODULES[name])


MODULES = {
    "stores": "requorum.features.backups.reading.interface",
    "backups": "requorum.features.backups.interface",
    "objects": "requorum.features.objects.interface",
    "power": "requorum.features.power.interface",
    "salvage": "requorum.features.salvage.interface",
}
