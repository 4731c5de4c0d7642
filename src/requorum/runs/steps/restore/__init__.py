"""The steps that copy a member's old data, build a snapshot, and restore the members from it."""
