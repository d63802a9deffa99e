"""Tests for the slot limit of slow hosts."""

from __future__ import annotations

import pytest

from rendezvous.ledger.policy.slow_hosts import check_slow, is_slow, next_share, slots_for_slow
from swarm.model import RefusalCode


def share_after(*tasks: bool, share: float = 0.0) -> float:
    """Return the moving average after these tasks, where True means slow."""
    for slow in tasks:
        share = next_share(share, slow=slow)
    return share


def test_five_tasks_switch_host_between_slow_and_fast() -> None:
    assert not is_slow(share_after(*[True] * 4))
    slow = share_after(*[True] * 5)
    assert is_slow(slow)
    assert not is_slow(share_after(False, share=slow))
    hung = share_after(*[True] * 100)
    assert is_slow(share_after(*[False] * 4, share=hung))
    assert not is_slow(share_after(*[False] * 5, share=hung))


def test_slow_threshold_is_exclusive() -> None:
    assert [is_slow(share) for share in (0.5, 0.501)] == [False, True]


def test_occasional_hangs_do_not_make_host_slow() -> None:
    share = 0.0
    for number in range(1_000):
        share = next_share(share, slow=number % 4 == 0)
        assert not is_slow(share)


def test_average_decays_to_zero() -> None:
    assert share_after(True, *[False] * 30) == 0.0


@pytest.mark.parametrize(("slots", "limit"), [(8, 4), (4, 2), (2, 1), (512, 256)])
def test_slow_sites_take_half_of_the_slots(slots: int, limit: int) -> None:
    assert {slots_for_slow(slots, worker, now=now) for worker in (1, 2) for now in (0.0, 61.0)} == {limit}


def test_odd_slot_alternates_by_worker_and_minute() -> None:
    assert [slots_for_slow(1, worker, now=59.9) for worker in (1, 2, 3, 4)] == [1, 0, 1, 0]
    assert [slots_for_slow(1, worker, now=60.0) for worker in (1, 2, 3, 4)] == [0, 1, 0, 1]
    assert [slots_for_slow(7, worker, now=0.0) for worker in (1, 2)] == [4, 3]


def test_refusal_names_host_and_slot_limit() -> None:
    refusal = check_slow("site.test", worker=1, slots=8, held=4, others=True, now=0.0)
    assert refusal is not None
    assert refusal.code is RefusalCode.HOST_SLOW
    assert refusal.message == (
        "site.test takes more than 3 s per task; this worker limits slow sites to 4 of its 8 slots and "
        "reserves the rest for faster sites"
    )
    assert refusal.details == {"host": "site.test", "held": 4, "most": 4}


@pytest.mark.parametrize(
    "changes",
    [{"held": 3}, {"others": False}, {"slots": 0}],
    ids=["below limit", "no other work", "unknown slots"],
)
def test_slow_host_is_allowed_if_limit_does_not_apply(changes: dict[str, int]) -> None:
    options = {"worker": 1, "slots": 8, "held": 4, "others": True, "now": 0.0, **changes}
    assert check_slow("site.test", **options) is None  # type: ignore[arg-type]
