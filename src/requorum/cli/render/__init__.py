"""Turn reports into text."""
