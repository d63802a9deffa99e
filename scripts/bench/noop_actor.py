"""The no-op actor for dramatiq. Run ``dramatiq noop_actor`` with BENCH_REDIS and BENCH_LATENCIES set.

Latencies are written at shutdown, so that recording them does not slow dramatiq.
"""

from __future__ import annotations

import os
import time
from pathlib import Path
from typing import Any

import dramatiq
from dramatiq.brokers.redis import RedisBroker
from dramatiq.middleware import Middleware, default_middleware


class Latencies(Middleware):
    """Middleware that records each message's send time and latency."""

    def __init__(self) -> None:
        self.samples: list[tuple[float, float]] = []

    def after_process_message(
        self, broker: dramatiq.Broker, message: Any, *, result: Any = None, exception: BaseException | None = None
    ) -> None:
        del broker, result, exception
        (sent_at,) = message.args
        self.samples.append((sent_at, time.time() - sent_at))

    def before_worker_shutdown(self, broker: dramatiq.Broker, worker: dramatiq.Worker) -> None:
        del broker, worker
        lines = [f"{sent_at} {took_s}" for sent_at, took_s in self.samples]
        Path(os.environ["BENCH_LATENCIES"], f"{os.getpid()}.txt").write_text("\n".join(lines))


dramatiq.set_broker(
    RedisBroker(url=os.environ["BENCH_REDIS"], middleware=[*(make() for make in default_middleware), Latencies()])
)


@dramatiq.actor
def noop(sent_at: float) -> None:
    """Do nothing. The middleware reads ``sent_at``."""
