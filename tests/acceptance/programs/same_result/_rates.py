"""Only lazy imports name this module, and it has some of its own."""

lazy import statistics

lazy import _noisy

RATE = 3


def scale(values):
    return statistics.mean(values) * RATE if values else _noisy
