"""Tests for spot checks and payment channels in ``swarm quote``."""

from __future__ import annotations

import json

import pytest

from swarm.eth.gas import NEW_ACCOUNT_GAS, path_a_gas, path_b_gas
from swarm.eth.job_costs import PaidJob, find_warnings
from swarm.protocol.refetches import estimate_refetches
from swarm.wire import AccountView
from tests.fake_api import FakeApi
from tests.swarm.cli.payments.test_money import api, swarm

__all__ = ["api"]


def test_quote_counts_refetches_against_the_allowance(api: FakeApi, capsys: pytest.CaptureFixture[str]) -> None:
    options = ("quote", "urls.txt", "--reward", "0.1eth", "--json")
    assert swarm(capsys, *options)[0] == 0
    code, out, _ = swarm(capsys, *options, "--acceptance", "spot-check")

    quote = json.loads(out)
    assert (code, quote["fits"], quote["refetches"], quote["total_wei"]) == (1, False, 4, str(8 * 10**17))
    assert quote["gas"] == path_a_gas(8)


def test_quote_shows_channel_gas(api: FakeApi, capsys: pytest.CaptureFixture[str]) -> None:
    _, out, _ = swarm(capsys, "quote", "urls.txt", "--reward", "1gwei", "--settle", "channel", "--workers", "2")
    assert "about 217,600 for the channels of 2 workers" in out


def test_quote_includes_the_tip_and_l1_fees(api: FakeApi, capsys: pytest.CaptureFixture[str]) -> None:
    api.account |= {"base_fee_wei": "8", "tip_wei": str(10**9), "l1_fee_wei": str(10**12), "l1_byte_fee_wei": "1000"}
    quote = json.loads(swarm(capsys, "quote", "urls.txt", "--reward", "0.01eth", "--json")[1])
    l1_fees_wei = 2 * 10**12 + 4 * 104 * 1_000
    assert (quote["l1_fees_wei"], quote["gas_wei"]) == (str(l1_fees_wei), str(208_400 * (10**9 + 8) + l1_fees_wei))

    _, out, err = swarm(capsys, "quote", "urls.txt", "--reward", "0.01eth")
    assert "a base fee of 8wei and a tip of 1gwei" in out
    assert "about 0.00021 eth, including 0.000002 eth of L1 fees" in out
    assert not err


@pytest.mark.parametrize("command", [("quote",), ("submit", "--detach")])
@pytest.mark.parametrize(
    ("workers", "reward", "warning"),
    [
        (1, "52099gwei", "about 0.000208 eth in gas; with --settle channel, about 0.000121 eth\n"),
        (4, "20gwei", "this job pays workers 0.00000008 eth, and costs the operator about 0.000208 eth in gas\n"),
        (1, "52100gwei", None),
    ],
)
def test_gas_above_the_rewards_causes_a_warning(
    *,
    api: FakeApi,
    capsys: pytest.CaptureFixture[str],
    command: tuple[str, ...],
    workers: int,
    reward: str,
    warning: str | None,
) -> None:
    api.account["workers"] = workers
    code, _, err = swarm(capsys, *command, "urls.txt", "--reward", reward)

    assert code == 0
    assert ("warning: gas exceeds the rewards" in err) == (warning is not None)
    assert (warning or "") in err


@pytest.mark.parametrize(("funds_wei", "is_warned"), [(4 * 10**15 - 1, True), (4 * 10**15, False)])
def test_rewards_above_the_roots_funds_cause_a_warning(
    api: FakeApi, capsys: pytest.CaptureFixture[str], funds_wei: int, is_warned: bool
) -> None:
    api.account["funds_wei"] = str(funds_wei)
    code, _, err = swarm(capsys, "submit", "--detach", "urls.txt", "--reward", "0.001eth")

    assert code == 0
    assert ("tasks that it cannot fund wait" in err) == is_warned


@pytest.mark.parametrize(
    ("settle", "budget", "is_warned"), [("task", 10_000, True), ("channel", 100, True), ("channel", 150, False)]
)
def test_warning_for_a_crawl_assumes_that_it_spends_its_budget(settle: str, budget: int, is_warned: bool) -> None:
    account = AccountView(owner="alice", role="requester", base_fee_wei="1", workers=2)
    job = PaidJob.growing("page", reward_wei=1_500, budget_wei=budget * 1_500, settle=settle)
    assert any("each page pays workers" in warning for warning in find_warnings(job, account)) == is_warned


def test_quote_scales_the_gas_for_new_storage(api: FakeApi, capsys: pytest.CaptureFixture[str]) -> None:
    api.account["storage_scale"] = 4.5
    quote = json.loads(swarm(capsys, "quote", "urls.txt", "--reward", "0.01eth", "--json")[1])
    assert quote["gas"] == path_a_gas(4) + 4 * 25_500 * 3.5


def test_gas_estimates_match_measurements() -> None:
    assert path_b_gas(10_000, workers=50) == pytest.approx(10_000 * 294, rel=0.03)  # see docs/reference/gas-costs.md
    with_new_accounts = path_b_gas(15_000, workers=3) + 3 * NEW_ACCOUNT_GAS
    assert with_new_accounts == pytest.approx(15_000 * 34, rel=0.05)  # see scripts/bench/channels


def test_refetch_estimate_falls_to_one_in_twenty() -> None:
    assert [estimate_refetches(pages) for pages in (0, 60, 100, 10_100)] == [0, 60, 100, 600]
