"""The crawler's part of a worker: its tools, its limits, and the search for the cause of a failure."""
