"""The endpoints for function calls and their output."""
