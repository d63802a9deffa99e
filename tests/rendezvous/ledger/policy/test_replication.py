"""Tests for the check of a PostgreSQL ledger's replication settings."""

from __future__ import annotations

import pytest

from rendezvous.ledger.policy.replication import Replication, find_failover_risk


@pytest.mark.parametrize(
    ("level", "names", "standbys", "others", "expected"),
    [
        ("on", "", "", "", None),
        ("local", "", "", "", None),
        ("on", "", "", "archiver", None),
        ("on", "archiver", "", "archiver", None),
        ("on", "db2", "db2 reports", "archiver", None),
        ("remote_apply", 'first 1 ("DB-2", db3)', "db-2", "", None),
        ("on", "ANY 1 (db1, db2)", "", "", None),
        ("on", "2 (db2, archiver)", "db2", "archiver", None),
        ("on", "", "db2", "", "no standby is synchronous"),
        ("on", "db3", "db2", "", "no standby is synchronous"),
        ("on", "archiver", "db2", "archiver", "no standby is synchronous"),
        ("local", "db2", "db2", "", "synchronous_commit is local"),
        ("on", "ANY 1 (*)", "db2", "", "contains *"),
        ("on", 'db2, "*"', "", "", "contains *"),
        ("on", "ANY 1 (db2, archiver)", "db2", "archiver", "lets archiver confirm"),
        ("on", "db2,archiver", "", "Archiver", "lets archiver confirm"),
        ("on", "db2", "db2", "db2", "lets db2 confirm"),
    ],
)
def test_risk_is_reported_only_if_a_standby_may_lack_commits(
    level: str, names: str, standbys: str, others: str, expected: str | None
) -> None:
    risk = find_failover_risk(
        Replication(
            synchronous_commit=level,
            synchronous_standby_names=names,
            standbys=tuple(standbys.split()),
            other_clients=tuple(others.split()),
        )
    )
    assert risk is None if expected is None else expected in str(risk)
