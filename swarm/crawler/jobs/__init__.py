"""The job definition and the runner that the command line, job files, Python, schedules and the dashboard share.

It may import ``swarm.client``, ``outputs`` and the lower layers.
"""
