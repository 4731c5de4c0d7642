"""What the core uses of a cluster's past: the way back to a revision, and the objects in a db."""

from requorum.features.objects.catalog import Catalog
from requorum.features.objects.history.reading import files_of_backup, files_of_path, read_files
from requorum.features.objects.rewind.finder import Finder, out_of_reach

__all__ = ["Catalog", "Finder", "files_of_backup", "files_of_path", "out_of_reach", "read_files"]
