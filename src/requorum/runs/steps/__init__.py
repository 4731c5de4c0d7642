"""One module per step kind. ``do`` performs the step, and ``undo`` reverts it.

Both take the run's context and a target. They inspect the disk instead of relying on remembered state, so they can be
interrupted at any point and called again.
"""
