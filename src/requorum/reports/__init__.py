"""The report types that commands return and print as JSON. Surveys, verdicts, plans and checks are defined elsewhere."""
