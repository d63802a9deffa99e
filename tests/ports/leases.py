"""Long leases that a test expires, by moving their deadlines back by their duration."""

import contextlib
import sqlite3

from harness.patience import TEST_TIMEOUT_S
from harness.scene import Root, until
from harness.services.redis_server import RedisServer

LEASE_S = TEST_TIMEOUT_S


def expire_in_redis(server: RedisServer, queue: str) -> None:
    key = f"{{{queue}}}:flight"
    for task in server.client.zrange(key, 0, -1):
        server.client.zincrby(key, -1000 * LEASE_S - 1, task)


def expire_in_root(root: Root) -> None:
    """Expire every lease, and wait until the root has noticed. After a stall, it first extends them."""
    statement = "UPDATE tasks SET lease_until = lease_until - ? WHERE status = 'active'"
    ledger = sqlite3.connect(root.data / "ledger.sqlite", timeout=TEST_TIMEOUT_S, isolation_level=None)
    with contextlib.closing(ledger):
        until(lambda: ledger.execute(statement, [LEASE_S]).rowcount == 0, "the leases to expire")
