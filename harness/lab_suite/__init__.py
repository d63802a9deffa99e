"""Scenarios for a swarm that a lab shares."""
