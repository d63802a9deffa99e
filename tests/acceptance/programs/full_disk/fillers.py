import os

import swarm


@swarm.task
def measure(text: str) -> int:
    return len(text)


@swarm.task
def generate(size_bytes: int) -> bytes:
    return os.urandom(size_bytes)
