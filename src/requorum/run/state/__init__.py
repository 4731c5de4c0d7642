"""What a run stores: its journal and its locks."""
