"""Real servers that run on loopback, each in its own directory."""
