"""The registry of roots that share a ledger. They must belong to the same swarm and use the same block store.

A root registers at startup and then sends heartbeats. All timestamps come from the database's clock.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import orjson
import sqlalchemy as sa
from sqlalchemy.engine import Engine
from sqlalchemy.exc import SQLAlchemyError

from rendezvous.ledger.cluster.roles import RootInfo
from rendezvous.ledger.db.errors import name_of, unavailable
from rendezvous.ledger.db.postgres import acquire_write_lock
from swarm.errors import ConfigurationError

#: A root is considered dead after this long without a heartbeat.
SILENT_S: Final = 10.0

_NOW: Final = "CAST(extract(epoch FROM clock_timestamp()) AS double precision)"
FOUNDING: Final = sa.text("SELECT key_id, network_id FROM founding")
INSERT_FOUNDING: Final = sa.text("INSERT INTO founding (n, key_id, network_id) VALUES (1, :key_id, :network_id)")
HEARTBEAT: Final = sa.text(f"""
    INSERT INTO roots (id, door, peer_id, stores, seen_at) VALUES (:id, :door, :peer_id, :stores, {_NOW})
    ON CONFLICT (id) DO UPDATE
    SET door = excluded.door, peer_id = excluded.peer_id, stores = excluded.stores, seen_at = excluded.seen_at
""")  # noqa: S608 -- only constants are interpolated
DELETE_DEAD: Final = sa.text(f"DELETE FROM roots WHERE seen_at < {_NOW} - :gone_s")  # noqa: S608 -- only constants are interpolated
LIVE: Final = sa.text(f"""
    SELECT id, door, peer_id, stores FROM roots WHERE seen_at > {_NOW} - :silent_s ORDER BY door, id
""")  # noqa: S608 -- only constants are interpolated
UNREGISTER: Final = sa.text("DELETE FROM roots WHERE id = :id")


def register(engine: Engine, card: RootInfo) -> None:
    """Add a root to the registry.

    Raises:
        ConfigurationError: the ledger belongs to another swarm, or another root uses a different block store.
        LedgerUnavailable: the database can't be written.
    """
    try:
        with engine.begin() as connection:
            acquire_write_lock(connection)
            _check_swarm(connection, card, name_of(engine.url))
            _check_other_roots(card, live_roots(connection))
            send_heartbeat(connection, card)
    except SQLAlchemyError as exc:
        raise unavailable(engine, exc) from exc


def _check_swarm(connection: sa.Connection, card: RootInfo, location: str) -> None:
    founding = connection.execute(FOUNDING).one_or_none()
    if founding is None:
        connection.execute(INSERT_FOUNDING, {"key_id": card.key_id, "network_id": card.network_id})
    elif founding.key_id != card.key_id:
        raise ConfigurationError(
            f"the ledger at {location} belongs to the swarm with the key {founding.key_id}, but this root has "
            f"the key {card.key_id}",
            hint="all roots must share one key: add a root with swarm-root init --data NEW_DIR --swarm-of "
            "FIRST_ROOT_DIR",
        )
    elif founding.network_id != card.network_id:
        raise ConfigurationError(
            f"the ledger at {location} belongs to the network {founding.network_id}, but this root is in the "
            f"network {card.network_id}",
            hint="copy swarm.json as well as swarm.key from the first root's data directory",
        )


def _check_other_roots(card: RootInfo, others: Sequence[RootInfo]) -> None:
    for other in others:
        if other.id == card.id:
            if other.url != card.url:
                raise ConfigurationError(
                    f"a root with the same peer.key is running at {other.url}",
                    hint="a copied data directory needs its own peer.key: delete the file in the copy",
                )
        elif not card.stores:
            raise ConfigurationError(
                f"the root at {other.url} shares this ledger, but this root would store its blocks locally",
                hint="give both roots the same --store or --ipfs, so that each can read every result",
            )
        elif not set(other.stores) & set(card.stores):
            raise ConfigurationError(
                f"the root at {other.url} shares this ledger, but stores its blocks "
                + (f"in {', '.join(other.stores)}" if other.stores else "in its own directory"),
                hint="give both roots the same --store or --ipfs, so that each can read every result",
            )


def send_heartbeat(connection: sa.Connection, card: RootInfo) -> None:
    """Record a heartbeat, and delete roots that have been dead for a long time."""
    row = {"id": card.id, "door": card.url, "peer_id": card.peer_id, "stores": orjson.dumps(card.stores).decode()}
    connection.execute(HEARTBEAT, row)
    connection.execute(DELETE_DEAD, {"gone_s": 100 * SILENT_S})


def live_roots(connection: sa.Connection) -> tuple[RootInfo, ...]:
    """Return the roots with a recent heartbeat, ordered by URL."""
    founding = connection.execute(FOUNDING).one_or_none()
    rows: Sequence[Any] = connection.execute(LIVE, {"silent_s": SILENT_S}).all()
    return tuple(
        RootInfo(
            id=row.id,
            key_id=founding.key_id if founding is not None else "",
            network_id=founding.network_id if founding is not None else "",
            url=row.door,
            peer_id=row.peer_id,
            stores=tuple(orjson.loads(row.stores)),
        )
        for row in rows
    )


def unregister(connection: sa.Connection, root: str) -> None:
    """Remove a stopped root without waiting for its heartbeat to time out."""
    connection.execute(UNREGISTER, {"id": root})
