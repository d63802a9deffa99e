"""Count words on the swarm."""

import swarm


@swarm.task(timeout=60, attempts=3)
def count_words(text: str) -> int:
    return len(text.split())


if __name__ == "__main__":
    with swarm.Pool() as pool:
        print(sum(pool.map(count_words, ["a b", "c"])))
