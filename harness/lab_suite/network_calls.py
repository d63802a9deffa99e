"""The functions of the network scenarios, and the requester's program that calls them."""

from __future__ import annotations

import contextlib
import hashlib
import time
from pathlib import Path

import swarm


@swarm.task
def hash_file(path: Path) -> str:
    return hashlib.sha256(path.read_bytes()).hexdigest()


@swarm.task
def read_file(path: Path) -> bytes:
    return path.read_bytes()


def hash_on_workers(path: str, *labels: str) -> None:
    """Hash a file on the workers with these labels at the same time, and print the seconds that the calls took."""
    expected = hash_file(Path(path))
    with contextlib.ExitStack() as stack:
        pools = [stack.enter_context(swarm.Pool(labels=[label])) for label in labels]
        inputs = [pool.put(Path(path)) for pool in pools]
        started_at = time.monotonic()
        futures = [pool.submit(hash_file, handle) for pool, handle in zip(pools, inputs, strict=True)]
        assert [future.result() for future in futures] == [expected] * len(labels)
        print(time.monotonic() - started_at)


def echo_file(path: str) -> None:
    """Upload a file, and receive its content as a call's result. Print the seconds that each took."""
    with swarm.Pool() as pool:
        started_at = time.monotonic()
        handle = pool.put(Path(path))
        uploaded_at = time.monotonic()
        assert pool.submit(read_file, handle).result() == Path(path).read_bytes()
        print(uploaded_at - started_at, time.monotonic() - uploaded_at)
