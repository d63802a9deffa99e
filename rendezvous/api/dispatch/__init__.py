"""Services that hand tasks to workers and verify their results."""
