"""Put past runs in order, and count the writes made since each."""
