"""What any requorum process needs: its state directory, temporary directories and polling."""
