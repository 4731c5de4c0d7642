"""requorum recovers a dead etcd cluster without losing anything that is still on disk."""

from requorum import aliases

__version__ = "0.3.0"

aliases.install()
