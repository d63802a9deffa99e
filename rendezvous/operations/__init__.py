"""Backups, schedules, the intake from Redis, and the root of a local swarm."""
