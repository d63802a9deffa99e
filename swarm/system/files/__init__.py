"""Atomic output files, SQLite files and temporary databases."""
