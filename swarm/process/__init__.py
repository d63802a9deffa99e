"""Process start-up, supervision and exit."""
