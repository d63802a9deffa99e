"""Request handlers for requesters."""
