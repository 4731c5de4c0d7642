"""Test sequences of runs on lab hosts, with host failures and operator mistakes (``./dev campaign --faults --lab``)."""
