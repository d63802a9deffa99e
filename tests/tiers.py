"""The rules that divide the tests between ``scripts/test`` and ``scripts/test --long``.

Each entry is a directory, a file or a test, written as for pytest's command line. A single test can also be marked with
``pytest.mark.long``. The tiers are selected with ``-m``, so a test that is named on the command line always runs.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

#: Tests that get the ``long`` marker. So does the PostgreSQL variant of each test that uses the ``database`` fixture.
LONG: Final = (
    "tests/acceptance",
    "tests/openapi",
)

#: Exceptions to those rules.
NOT_LONG: Final = (
    # The paid flow on Hardhat and Kubo.
    "tests/acceptance/test_demo.py::test_demo_prints_summary_and_cleans_up",
    "tests/acceptance/test_paid.py::test_completed_tasks_are_paid_and_failed_ones_refunded",
    "tests/acceptance/test_paid_crawl.py",
    # PostgreSQL's dialect, locks and query plans.
    "tests/rendezvous/ledger/cluster",
    "tests/rendezvous/ledger/db",
)


def is_long(test_id: str, parameters: Mapping[str, object]) -> bool:
    """Return whether the rules put a test in the long tier."""
    if _is_listed(test_id, NOT_LONG):
        return False
    return _is_listed(test_id, LONG) or parameters.get("database") == "postgresql"


def _is_listed(test_id: str, entries: tuple[str, ...]) -> bool:
    return any(test_id.startswith(entry) and test_id[len(entry) :][:1] in ("", "/", ":", "[") for entry in entries)
