"""Workers' names, in place of their addresses."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

from rendezvous.api.operator.workers import id_of
from rendezvous.fleet.worker import Worker
from swarm.system.text.ids import shorten_address

#: An address, or a worker ID, that is not part of a URL or a longer word.
_WORKER: Final = re.compile(r"(?<![\w/=])0x[0-9a-fA-F]{40}(?::[\w-]+)?\b")


class WorkerNames:
    """A snapshot of the workers' names, which templates can read from another thread."""

    def __init__(self, workers: Iterable[Worker]) -> None:
        #: Worker ID or address → name. An address that workers with different names share has none.
        self._names: Final[dict[str, str | None]] = {}
        for worker in workers:
            name, address = worker.facts.name, worker.ref.address
            self._names[id_of(worker.ref)] = name
            self._names[address] = name if self._names.get(address, name) == name else None

    def __contains__(self, worker: str) -> bool:
        return worker in self._names

    def get(self, worker: str) -> str:
        """Return the name for a worker ID or address, or the short address if there is none."""
        return self._names.get(worker) or shorten_address(worker.partition(":")[0])

    def substitute(self, text: str) -> str:
        """Replace the workers' IDs and addresses in a message. Other addresses, such as the payer's, are kept."""
        return _WORKER.sub(lambda match: self.get(match[0]) if match[0] in self else match[0], text)
