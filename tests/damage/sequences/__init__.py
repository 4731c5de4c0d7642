"""Test sequences of runs on lab hosts, with host failures and operator mistakes (``./dev campaign --faults --lab``).

A sequence must end with all services running, no fence or lock, and no unannounced loss.
"""
