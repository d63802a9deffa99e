"""The commands that inspect and control jobs and tasks, such as ``ls``, ``watch`` and ``cancel``.

Of the other command packages, it may import only ``cli.results``.
"""
