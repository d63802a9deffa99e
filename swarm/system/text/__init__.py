"""Text for people: sizes, durations, working hours, estimates, names, escaping for terminals and shells, and secrets.

It imports no other part of the project.
"""
