"""Text for people: sizes, durations, working hours, time estimates, escaping for terminals and shells, and secrets.

It imports no other part of the project.
"""
