"""The pages that nobody writes by hand: they come from the code and from real runs (``./dev docs``)."""
