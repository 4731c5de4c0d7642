"""Count the writes that a recovery would lose, and decide whether the count is proven."""
