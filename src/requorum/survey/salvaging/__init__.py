"""Salvage damaged dbs on this machine, so that they can be recovery sources."""
