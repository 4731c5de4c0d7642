"""The subcommands of ``requorum backup``, each with its rendering."""
