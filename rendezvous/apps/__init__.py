"""The root's halves of the applications in ``swarm.apps``."""
