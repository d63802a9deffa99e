"""The lanes, which run groups of calls.

``base`` is what the scheduler sees of a lane. ``own`` has the program's processes, and ``job`` runs groups as the tasks
of a job. ``helpers`` wraps that lane when both share the calls, so that the program never waits for the network.
"""
