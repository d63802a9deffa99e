"""What all jobs have in common: their options, the runner and the report. The crawler and ``Pool`` are its users.

It may import ``swarm.client`` and the lower layers.
"""
