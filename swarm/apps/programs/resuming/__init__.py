"""What a program records about its calls, so that ``--resume`` can tell which results are still valid.

``swarm.apps.programs.recorder`` uses it, and ``docs/reference/resuming.md`` has the rules.
"""
