"""Exponential backoff."""

from __future__ import annotations

import itertools
import random
from collections.abc import Iterator
from typing import Final

#: Enough to reach any maximum, and too few to overflow a float.
_MAX_DOUBLINGS: Final = 64


def backoff_delay(initial_s: float, max_s: float, *, retries: int) -> float:
    """Return ``initial_s`` doubled once per previous retry, up to ``max_s``."""
    return min(initial_s * 2.0 ** min(retries, _MAX_DOUBLINGS), max_s)


def backoff(initial_s: float, max_s: float, *, jitter: random.Random | None = None) -> Iterator[float]:
    """Yield successive delays forever. With ``jitter``, each is shortened by up to half."""
    for retries in itertools.count():
        delay_s = backoff_delay(initial_s, max_s, retries=retries)
        yield delay_s if jitter is None else delay_s * jitter.uniform(0.5, 1.0)
