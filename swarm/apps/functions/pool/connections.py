"""The clients of a pool. Only this module loads the network code, so ``swarm python`` runs it in another process."""

from __future__ import annotations

import math
import time
from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

from swarm.apps.functions.pool.log import POOL_LOG
from swarm.client.client import Client
from swarm.client.connection import MAX_RETRY_DELAY_S
from swarm.client.login import has_login as has_login  # noqa: PLC0414 -- pools ask this module
from swarm.client.profile import read_profile, roots_path
from swarm.system.process.lazy import lazy_function

if TYPE_CHECKING:
    from swarm.client.local import LocalClient

#: The time between warnings while the root is unavailable.
WARNING_INTERVAL_S: Final = 300.0

describe_large_directory: Final = lazy_function("swarm.client.local:describe_large_directory")


def open_local_client(environment: Mapping[str, str], processes: int = 0, labels: tuple[str, ...] = ()) -> LocalClient:
    """Join the local swarm. With processes, also start a worker for this program's calls."""
    from swarm.client.local import LocalSettings, open_local  # a program with hosts or a login never needs it

    settings = LocalSettings(workers=min(processes, 1), labels=labels, pool_processes=processes, crawl=False)
    client = open_local(settings, environment)
    client._trust_own_root()
    client._reserve_for_pools()
    return client


def report_calls(job: str, finished: int, total: int | None, *, unfinished: int, processes: int) -> None:
    """Take the progress of a drop-in. Only ``swarm python`` shows it."""


def shows_progress() -> bool:
    """Return whether the terminal has a row for the progress. Only ``swarm python`` draws one."""
    return False


class PatientClient(Client):
    """A client that never gives up, which would lose the futures of a job that continues when the root is back."""

    def __init__(self, environment: Mapping[str, str], *, is_optional: bool = False) -> None:
        self._consequence = "Calls run on this machine meanwhile" if is_optional else "The pool will wait for it"
        profile = read_profile(environment)
        super().__init__(profile.url, profile.key, patience_s=math.inf, roots_file=roots_path(environment))
        self._warned_at = -math.inf

    def _wait_to_retry(self, delay_s: float) -> None:
        if delay_s >= MAX_RETRY_DELAY_S and time.monotonic() - self._warned_at > WARNING_INTERVAL_S:
            self._warned_at = time.monotonic()
            POOL_LOG.warning("The root at %s is unavailable or busy. %s.", self.url, self._consequence)
        super()._wait_to_retry(delay_s)
