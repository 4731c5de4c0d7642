"""requorum recovers a dead etcd cluster without losing anything that is still on disk."""

from requorum.compat import hook

__version__ = "0.3.0"

hook.install()
