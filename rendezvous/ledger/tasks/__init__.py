"""The task life cycle: submission, claims, reports and failures."""
