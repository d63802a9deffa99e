"""The checks that ``swarm doctor`` runs."""
