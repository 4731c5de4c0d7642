"""Salvage randomly damaged dbs, and judge the results without the readers under test."""
