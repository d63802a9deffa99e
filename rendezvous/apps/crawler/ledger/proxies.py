"""The check that a worker may use a job's proxy."""

from __future__ import annotations

from typing import Final

import msgspec

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.base import Operation, WorkerRef
from rendezvous.ledger.state.request_options import decrypt
from rendezvous.ledger.state.transaction import Transaction
from swarm.wire import RequestOptions

_HELD_REQUESTS: Final = Sql("""
    SELECT options FROM job_requests WHERE job IN (SELECT job FROM tasks WHERE worker = :worker AND status = 'active')
""")


class HoldsProxy(Operation[bool], frozen=True, kw_only=True):
    """A check that a worker holds a task of a job that uses this proxy. Only the writer can decrypt the options."""

    worker: WorkerRef
    proxy: str


def holds_proxy(tx: Transaction, op: HoldsProxy) -> bool:
    """Look for the proxy in the request options of the jobs that the worker is running."""
    (worker,) = tx.workers([op.worker])
    return any(
        msgspec.json.decode(decrypt(tx, options), type=RequestOptions).proxy == op.proxy
        for (options,) in tx.db.rows(_HELD_REQUESTS, worker=worker.n)
    )
