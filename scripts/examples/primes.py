"""An ordinary ``multiprocessing`` program, which the demo runs with ``swarm python``."""

import multiprocessing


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


if __name__ == "__main__":
    with multiprocessing.Pool() as pool:
        print(pool.map(count_primes, [100, 1_000, 10_000]))
