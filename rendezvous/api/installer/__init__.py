"""What the root serves to the one-line installer: its scripts, and Python. ``swarm.installer`` has the rest."""
