"""Tests for approved versions."""

from __future__ import annotations

from rendezvous.ledger.policy.versions import WORKER, check_approved
from swarm.model import RefusalCode


def test_refusal_lists_approved_versions() -> None:
    refusal = check_approved("fetch", {WORKER: "1.0", "fetch": "2"}, {"fetch": {"4", "3"}})
    assert refusal is not None
    assert refusal.code is RefusalCode.VERSION_NOT_APPROVED
    assert refusal.message == "fetch 2 is not approved; approved versions: 3, 4 (see swarm-root approve-version)"
    assert refusal.details == {"name": "fetch", "version": "2", "approved": ["3", "4"]}


def test_unknown_version_is_rejected_if_pinned() -> None:
    refusal = check_approved("fetch", {"fetch": "2"}, {WORKER: {"1.0"}})
    assert refusal is not None
    assert (
        refusal.message
        == "worker (unknown version) is not approved; approved versions: 1.0 (see swarm-root approve-version)"
    )
    assert refusal.details == {"name": WORKER, "version": None, "approved": ["1.0"]}


def test_unpinned_components_are_unrestricted() -> None:
    assert check_approved("fetch", {WORKER: "1.0", "fetch": "2"}, {"fetch": {"1", "2"}, WORKER: {"1.0"}}) is None
    assert check_approved("fetch", {}, {"fetch": set(), "noop": {"9"}}) is None
    assert check_approved("fetch", {}, {}) is None
