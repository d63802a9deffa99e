"""``@swarm.task`` functions, and the child processes in which a worker runs them.

A child process imports only ``definitions``, ``child`` and the value encoding, so that it starts quickly.
"""
