"""Importing this module has a visible effect."""

print("_noisy was imported")
