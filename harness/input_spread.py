"""The traffic that leaves a root while connected workers all download one input. It needs network namespaces."""

from __future__ import annotations

import contextlib
import json
import os
import time
from pathlib import Path

import attrs

from harness import input_functions
from harness.network.netns import Namespace, two_machines
from harness.scene import Root, Scene, until
from swarm import Pool
from swarm.client import Client

#: Workers find each other, and report their peers, every 10 s.


@attrs.frozen(kw_only=True)
class Spread:
    """The bytes that left the root, as copies of the input, and the time until every worker had read it."""

    copies: float
    took_s: float


def measure(directory: Path, *, size_mb: int = 100, workers: int = 6, rate_mbit: int = 40) -> Spread:
    """Run the workload. ``directory`` receives the input, and the data and logs of every process."""
    path = directory / "model.bin"
    with path.open("wb") as file:
        for _ in range(size_mb):
            file.write(os.urandom(1000**2))
    expected = input_functions.digest(path)
    names = [f"worker-{number}" for number in range(workers)]
    with two_machines() as (server, address, machine, _), Scene(directory) as scene:
        server.run(*f"tc qdisc add dev cable root tbf rate {rate_mbit}mbit burst 128kb latency 200ms".split())
        root = scene.root("--mdns", "on", netns=server, host=address)
        for name in names:
            options = ("--tasks", input_functions.__name__, "--processes", "1", "--label", name, "--mdns", "on")
            scene.worker(root, *options, name=name, netns=machine, wait=False)
        until(lambda: _count_meshed(root, workers) == workers, "the workers to connect")
        # The requester is on the root's machine. It has a pool for each worker, so that each gets one call.
        with server.entered(), Client(root.login_url, root.operator_key) as client, contextlib.ExitStack() as stack:
            pools = [stack.enter_context(Pool(client=client, labels=name)) for name in names]
            inputs = [pool.put(path) for pool in pools]
            sent_before, started_at = _count_sent_bytes(server), time.monotonic()
            futures = [pool.submit(input_functions.digest, file) for pool, file in zip(pools, inputs, strict=True)]
            digests = {future.result() for future in futures}
            took_s, sent_bytes = time.monotonic() - started_at, _count_sent_bytes(server) - sent_before
    if digests != {expected}:
        raise RuntimeError("a worker read other data than the input")
    return Spread(copies=sent_bytes / path.stat().st_size, took_s=took_s)


def _count_meshed(root: Root, workers: int) -> int:
    """Count the workers that are connected to the root and to all the others."""
    return sum((entry.get("stats") or {}).get("peers", 0) >= workers for entry in root.api.workers())


def _count_sent_bytes(server: Namespace) -> int:
    (queue,) = json.loads(server.run("tc", "-json", "-statistics", "qdisc", "show", "dev", "cable"))
    return int(queue["bytes"])
