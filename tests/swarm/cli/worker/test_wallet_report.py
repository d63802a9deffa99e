"""The text of ``swarm-worker wallet``."""

import pytest

from swarm.cli.worker.wallet import list_lines


@pytest.mark.parametrize(("due_wei", "advice"), [(0, ""), (1, "; redeem now")])
def test_exit_has_a_readable_time_and_urges_redeeming_only_what_is_due(due_wei, advice):
    channel = {"contract": "0xC", "chain_id": 1, "payer": "0xP", "tasks": 1, "exit_at": 1798503663}
    channel |= {"earned_wei": 1, "redeemed_wei": 1 - due_wei, "due_wei": due_wei, "locked_wei": 5}
    lines = dict(list_lines({"address": "0xA", "unpaid_fetches": 0, "channels": [channel]}))
    assert lines["  exit"] == f"the payer can withdraw the locked funds from 2026-12-29 00:21 UTC{advice}"
