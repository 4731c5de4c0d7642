"""The three test suites: quick (``./dev test``), integration (the rest of CI) and soak (everything else)."""
