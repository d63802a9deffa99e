"""The ``swarm`` and ``swarm-worker`` programs. Imports are deferred to keep ``--help`` fast."""
