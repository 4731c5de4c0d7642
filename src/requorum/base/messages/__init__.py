"""The parts of messages: stable codes, warnings, suggested commands and phrases."""
