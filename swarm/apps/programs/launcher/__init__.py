"""The parts of ``swarm python``, which runs a program in an environment that need not have this project.

The program gets the drop-ins and a few small packages (``runtime``), which it cannot see. The client and its many
dependencies stay in a second process (``broker``), which the program's pools reach through a ``proxy``.
"""
