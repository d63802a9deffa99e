"""Job-level features: crawls, schedules and field statistics."""
