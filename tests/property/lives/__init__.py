"""An in-memory simulation of damaged clusters, which checks thousands of verdicts a minute.

It models raft, operator mistakes and disk damage, builds the survey of the result, and checks the verdict's claims by
the rules of ``tests/damage/judge.py``. etcd is only modeled, so a failure may also be a flaw in the model.
"""
