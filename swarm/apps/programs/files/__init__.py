"""The caller's side of ``--files``: sending a program's files, and applying its calls' changes.

``swarm.apps.functions.view`` is the worker's side, and ``docs/reference/files.md`` has the rules.
"""
