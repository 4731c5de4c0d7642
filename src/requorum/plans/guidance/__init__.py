"""Choose the next action after a verdict. Start reading at ``next_step``."""
