"""Queries on the replication of a PostgreSQL ledger."""

from __future__ import annotations

from typing import Final

from rendezvous.ledger.db.reading import Reader
from rendezvous.ledger.policy.replication import Replication

#: Without ``pg_read_all_stats``, a user sees a client's name but not whether it replays the WAL. These programs don't.
_BACKUP_TOOLS: Final = ("pg_basebackup", "pg_receivewal", "barman_receive_wal", "barman_streaming_backup", "wal-g")


class ReplicationReader(Reader):
    """Queries on the database server, which need no privileges."""

    def replication(self) -> Replication | None:
        """Return the server's replication settings and clients, or None on SQLite."""
        if not self._database.is_postgres:
            return None
        settings = self._database.row(
            "SELECT current_setting('synchronous_commit') AS level, "
            "current_setting('synchronous_standby_names') AS names"
        )
        # Only logical replication connects to a database. A client that has yet to report a position is left out.
        sql = """
            SELECT sender.application_name AS name, activity.datid IS NULL AND CASE
                WHEN sender.state IS NULL THEN sender.application_name <> ALL(:tools)
                ELSE sender.replay_lsn IS NOT NULL END AS is_standby
            FROM pg_stat_replication AS sender JOIN pg_stat_activity AS activity USING (pid)
            WHERE sender.state IS NULL OR sender.write_lsn IS NOT NULL
        """
        clients = self._database.rows(sql, tools=list(_BACKUP_TOOLS))
        return Replication(
            synchronous_commit=settings.level,
            synchronous_standby_names=settings.names,
            standbys=tuple(client.name for client in clients if client.is_standby),
            other_clients=tuple(client.name for client in clients if not client.is_standby),
        )
