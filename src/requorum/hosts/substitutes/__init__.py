"""Substitutes for the standard modules that Debian's and Ubuntu's ``python3-minimal`` lacks.

They are sent to hosts as top-level modules, at the end of ``sys.path``: a host's own module always wins. Each has only what
the code in :data:`requorum.hosts.rpc.bundle.SENT` uses. The operator's own modules cannot be sent instead, because they need
the operator's Python version. Runs on the hosts: Python 3.8.
"""
