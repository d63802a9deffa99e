"""The write transaction and the state that it caches."""
