"""Workers that run from copies of one data directory."""

from __future__ import annotations

from pathlib import Path

import attrs
import pytest

from harness.api import running_api
from rendezvous.api.stalls import update_stall_alerts
from rendezvous.fleet.duplicates import CONFLICT_TTL_S, RETRY_AFTER_S, Copies
from tests.rendezvous.api.dispatch.test_session import open_session


def replay(polls: str) -> Copies:
    """Record polls that are written as a boot ID and a one-digit number."""
    copies = Copies()
    for poll in polls.split():
        copies.admit(poll[:-1], int(poll[-1]), is_live=True, now=0.0)
    return copies


@pytest.mark.parametrize(
    "polls",
    [
        pytest.param("a1 a2 a2 a3 a3 a4", id="reconnects"),
        pytest.param("a1 a2 b1 b2 c1 d1 d2 d3", id="restarts"),
        pytest.param("a1 a2 b1 b2 a3 b3 a3 b4 b5", id="a delayed poll and its retry"),
        pytest.param("b1 b2 a1 b3 b-24 b-25 b-26", id="a delayed first poll"),
        pytest.param("a1 b1 c1 a2 c2 b2 c3 c4", id="a delayed poll from each of two restarts"),
    ],
)
def test_one_directory_causes_no_conflict(polls: str) -> None:
    assert not replay(polls).has_conflict(0.0)


def test_copy_with_the_newest_boot_is_served_until_it_stops() -> None:
    copies = replay("a1 a2 b1 a3 b2 a-24 b3")
    assert copies.has_conflict(0.0)
    assert copies.admit("a-2", 5, is_live=True, now=0.0)
    for retry in range(10):
        assert not copies.admit("b", 3, is_live=True, now=retry * RETRY_AFTER_S)

    now = 10 * RETRY_AFTER_S
    assert copies.admit("b", 3, is_live=False, now=now)
    for poll_n in range(4, 9):
        assert copies.admit("b", poll_n, is_live=True, now=now + CONFLICT_TTL_S)
    assert not copies.has_conflict(now + CONFLICT_TTL_S)


async def test_copies_raise_one_alert_and_do_not_replace_each_others_sessions(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        original = await api.worker("alice")
        original.boot = "original"
        clone = attrs.evolve(original, boot="cloned00")
        for worker in (original, clone, original, clone):
            await worker.poll()
        assert "is_duplicated" not in (await original.get("/v1/standing")).data

        assert (await original.post("/v1/turns", original.build_poll())).code == "duplicate_identity"
        async with open_session(api, clone) as active, open_session(api, original) as standby:
            assert (await active.poll())["frame"] == "turn"
            error = (await standby.poll())["error"]
            assert (error["code"], error["retry_after_s"]) == ("duplicate_identity", RETRY_AFTER_S)
            assert "--data NEW_DIRECTORY" in error["message"]  # older workers print only this
            await api.submit(api.operator)
            assert (await active.receive())["frame"] == "nudge"
            assert (await active.poll(want=1))["grants"]
        assert (await original.get("/v1/standing")).data["is_duplicated"]
        for _ in range(2):
            await clone.poll()
            update_stall_alerts(api.server)
        assert [alert.code for alert in api.server.alerts.active] == ["duplicate_identity"]
