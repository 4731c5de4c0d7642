"""The rules that :mod:`requorum.plans.guidance.next_step` lists. Each returns an action, or None if it does not apply."""
