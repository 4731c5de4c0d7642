"""Tests of the project as a whole: its manual, its tools and the rules for all its source."""
