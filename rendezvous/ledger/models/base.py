"""Base classes for ledger operations and values, and the identity of a worker."""

from __future__ import annotations

from typing import Generic, TypeVar

import msgspec

from swarm.model import Address

#: The result type of an operation.
Answer = TypeVar("Answer")


class Value(msgspec.Struct, frozen=True, gc=False):
    """The base class for the ledger's internal values.

    These are structs for speed: a task needs about a dozen over its lifetime. An 18-field event takes 0.5 µs to create,
    against 6.6 µs as a frozen attrs class, which would double the ledger's run time. Values can't form reference
    cycles, so the garbage collector doesn't track them.
    """


class Operation(Value, Generic[Answer], frozen=True, kw_only=True):
    """A request to the ledger. The type parameter is the type of its result."""


class WorkerRef(Value, frozen=True):
    """The identity that a lease is bound to: an address and an instance (data directory)."""

    address: Address
    instance: str
