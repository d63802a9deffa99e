"""Extraction without written selectors: rows of known page types, and selectors learned from examples."""
