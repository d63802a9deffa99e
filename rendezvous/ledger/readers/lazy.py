"""The crawler's queries, which are imported on first use so that a job of functions does not load them."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from rendezvous.ledger.tasks.repaired_results import RepairedResultReader

__all__: list[str] = []

if TYPE_CHECKING:
    from rendezvous.ledger.crawler.run_reader import RunReader

    LazyRunReader = RunReader
else:

    class _RunReaderMethods(type):
        def __getattr__(cls, name: str) -> Any:
            if name.startswith("__"):
                raise AttributeError(name)
            from rendezvous.ledger.crawler.run_reader import RunReader

            return getattr(RunReader, name)

    class LazyRunReader(RepairedResultReader, metaclass=_RunReaderMethods):
        """A base class that has the methods of ``RunReader``, on the class and on its instances."""

        def __getattr__(self, name: str) -> Any:
            return getattr(type(self), name).__get__(self)
