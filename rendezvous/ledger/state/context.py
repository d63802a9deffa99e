"""The interface through which the host and rule caches use the transaction that owns them."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Protocol

from rendezvous.ledger.db.writer import Writer
from rendezvous.ledger.settings import LedgerSettings


class TransactionContext(Protocol):
    """A subset of ``Transaction``, which documents these members."""

    @property
    def db(self) -> Writer: ...

    @property
    def now(self) -> float: ...

    @property
    def settings(self) -> LedgerSettings: ...

    def counter(self, name: str) -> int: ...

    def next(self, name: str, by: int = 1) -> int: ...

    def write(self) -> None: ...

    def adjust_queue(self, queue: int, *, tasks: int = 0, ready: int = 0) -> None: ...

    def list_loaded_workers(self) -> Iterable[int]: ...
