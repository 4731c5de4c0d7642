"""End-to-end tests of the command line, with real processes, crashed data dirs and exact exit codes."""
