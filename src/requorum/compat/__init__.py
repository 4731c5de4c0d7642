"""Keep every released Python name working. No other package imports this one; ``requorum`` only installs its hook.

The hook and its two tables must load on any Python 3, so that the command line can report an interpreter that is too old.
"""
