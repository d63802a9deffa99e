"""Subcommands of ``swarm-root``."""
