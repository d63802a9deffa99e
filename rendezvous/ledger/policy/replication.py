"""The check that a failover of a PostgreSQL ledger would keep every acknowledged commit."""

from __future__ import annotations

import re
from typing import Final

import attrs

#: ``synchronous_standby_names`` with a count, such as ``ANY 1 (a, b)``. A plain list of names has a count of 1.
_COUNTED: Final = re.compile(r"\s*(?:(?:ANY|FIRST)\s+)?(\d+)\s*\((.*)\)\s*", re.IGNORECASE | re.DOTALL)
_NAME: Final = re.compile(r'"((?:[^"]|"")*)"|([^\s,]+)')


@attrs.frozen(kw_only=True)
class Replication:
    """A server's replication settings, and the application names of its connected replication clients."""

    synchronous_commit: str
    synchronous_standby_names: str
    standbys: tuple[str, ...] = ()
    #: Clients that cannot be promoted, such as WAL archivers and logical subscribers.
    other_clients: tuple[str, ...] = ()


def find_failover_risk(replication: Replication) -> str | None:
    """Return the reason why a standby may lack acknowledged commits, or None. A single server has no such risk."""
    count, names = _parse_standby_names(replication.synchronous_standby_names)
    standbys = ", ".join(sorted(set(replication.standbys)))
    if replication.synchronous_commit == "local":
        return f"synchronous_commit is local, so commits do not wait for {standbys}" if standbys else None
    if "*" in names:
        return "synchronous_standby_names contains *, so any replication client can confirm a commit"
    if standbys and names.isdisjoint(map(str.lower, replication.standbys)):
        return f"no standby is synchronous, because synchronous_standby_names does not list {standbys}"
    confirming = [name.lower() for name in replication.other_clients if name.lower() in names]
    expects_standby = bool(standbys or names.difference(confirming))
    if expects_standby and len(confirming) >= count:
        return f"synchronous_standby_names lets {confirming[0]} confirm a commit, but it is not a standby"
    return None


def _parse_standby_names(setting: str) -> tuple[int, frozenset[str]]:
    """Return the number of confirmations that a commit needs, and the names in lower case. The server ignores case."""
    count = 1
    if match := _COUNTED.fullmatch(setting):
        count = int(match[1])
        setting = match[2]
    return count, frozenset((quoted.replace('""', '"') or plain).lower() for quoted, plain in _NAME.findall(setting))
