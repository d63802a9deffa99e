"""What all that is asked of the ledger is made of: its kind of value, and who a worker is."""

from __future__ import annotations

from typing import Generic, TypeVar

import msgspec

from rendezvous.policy.eligibility import WorkerFacts
from swarm.model import Address

__all__ = ["Answer", "Operation", "Value", "WorkerFacts", "WorkerRef"]

#: What an operation is answered with.
Answer = TypeVar("Answer")


class Value(msgspec.Struct, frozen=True, gc=False):
    """A value of the ledger's own. A struct although it crosses no boundary.

    Measured: a task takes about a dozen of these, from its submission to its end. An event of 18 fields takes 6.6 µs as
    a frozen attrs class and 0.5 µs as a struct; that was half of the ledger's time. None can hold itself: the collector
    needn't look.
    """


class Operation(Value, Generic[Answer], frozen=True, kw_only=True):
    """What can be asked of the ledger, and what it is answered with."""


class WorkerRef(Value, frozen=True):
    """The identity a lease is bound to: one address, one instance (data directory)."""

    address: Address
    instance: str
