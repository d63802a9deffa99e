"""``@swarm.task`` functions, and the child processes in which a worker runs them.

``executor`` runs each call in one of the worker's ``children``. A ``process`` is the worker's end of one child, whose
program is ``child``. That program imports no networking code, so that it starts quickly.
"""
