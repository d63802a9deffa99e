"""Aliases and unused code that keep released names working, and the parsers of stored messages.

The import hook, its tables and ``stored_text`` import nothing else. ``legacy`` may import anything, and is loaded only
by an alias.
"""

__all__: list[str] = []
