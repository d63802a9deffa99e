"""The function that the demo's workers run."""

from __future__ import annotations

import swarm


@swarm.task(timeout=60)
def count_primes(limit: int) -> int:
    """Count the primes below ``limit``."""
    is_prime = [True] * limit
    count = 0
    for number in range(2, limit):
        if is_prime[number]:
            count += 1
            for multiple in range(number * number, limit, number):
                is_prime[multiple] = False
    return count
