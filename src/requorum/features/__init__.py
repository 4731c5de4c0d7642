"""What a plain recovery does not need. Each feature has one folder, and builds on the core."""
