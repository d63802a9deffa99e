"""The definition of a crawl or a list, which the command line, job files, Python, schedules and the dashboard share.

It may import ``swarm.client.jobs``, ``outputs`` and the lower layers.
"""
