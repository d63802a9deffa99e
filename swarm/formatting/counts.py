"""Counts with their nouns."""

__all__: list[str] = []


def number_of(count: int, noun: str) -> str:
    """Format a count with its noun, as in ``1 task`` or ``2 tasks``."""
    return f"{count} {noun}{'' if count == 1 else 's'}"
