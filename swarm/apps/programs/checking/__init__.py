"""The comparison of a call's results here and on a worker. ``docs/reference/placement.md`` has the rules."""
