"""The engine that runs each task in a process on this machine."""
