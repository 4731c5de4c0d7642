"""The workflows of ``requorum fleet``, for any engine."""
