"""Request handlers for workers."""
