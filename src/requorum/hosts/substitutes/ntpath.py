"""Empty substitute for ``ntpath``. Before Python 3.11, ``pathlib`` imports it but uses it only for Windows paths."""
