"""The private root of a program that uses ``swarm python --on``."""
