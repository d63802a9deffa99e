"""Request handlers for operators."""
