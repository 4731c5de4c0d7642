"""Quote the shell commands that requorum prints, and load the scripts that it runs."""
