"""Task executors, one module per kind of task, and their registry."""
