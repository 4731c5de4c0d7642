"""Run commands and manage files and processes on hosts.

Every host operation is an ordinary function with serializable arguments and results. The same function can therefore
run in this process or on a remote host.
"""
