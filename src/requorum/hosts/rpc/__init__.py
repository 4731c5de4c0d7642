"""The agent that runs on a host, and its protocol."""
