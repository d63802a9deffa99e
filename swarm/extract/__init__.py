"""Parsing of pages into fields and links, without I/O."""
