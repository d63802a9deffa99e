"""The places where calls run, and the transfer of their files, output and results.

``base`` is what the scheduler sees of a lane. ``job`` runs groups as the tasks of a job, and ``fallback`` runs those
that need a withheld variable on this machine.
"""

__all__: list[str] = []
