"""What a survey uses to add salvaged dbs."""

from requorum.features.salvage.salvaging import salvage_all

__all__ = ["salvage_all"]
