"""The commands that start jobs: ``try``, ``crawl``, ``submit``, ``run``, ``runspider`` and ``schedule``.

It may import any part of ``swarm.cli`` except ``worker``, to follow a job and write its rows.
"""
