"""The steps that replace a member."""
