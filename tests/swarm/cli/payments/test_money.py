"""Rewards, budgets and quotes on the command line."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from swarm.cli.base import run
from swarm.cli.commands import cli
from swarm.eth.gas import path_a_gas
from tests.fake_api import KEY, FakeApi

GAS = json.loads((Path(__file__).parents[3] / "contracts" / "gas.json").read_text())
PAID: dict[str, Any] = {
    "owner": "alice",
    "role": "requester",
    "ethereum": {"network": "hardhat", "chain_id": 31337, "contract": "0x" + "1" * 40},
    "allowance_wei": str(10**18),
    "spent_wei": str(4 * 10**17),
    "base_fee_wei": str(10**9),
}


@pytest.fixture
def api(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[FakeApi]:
    api = FakeApi()
    api.account = dict(PAID)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    Path("urls.txt").write_text("".join(f"https://site.example/{number}\n" for number in range(4)))
    with api.served() as served:
        monkeypatch.setenv("SWARM_URL", served)
        monkeypatch.setenv("SWARM_KEY", KEY)
        yield api


def swarm(capsys: pytest.CaptureFixture[str], *arguments: str) -> tuple[int, str, str]:
    code = run(cli, arguments, program="swarm")
    captured = capsys.readouterr()
    return code, captured.out, captured.err


def test_submit_sends_reward_and_budget(api: FakeApi, capsys: pytest.CaptureFixture[str]) -> None:
    code, out, _ = swarm(capsys, "submit", "urls.txt", "--reward", "0.001eth", "--budget", "0.1eth", "--detach")

    assert code == 0
    assert {task["reward_wei"] for task in api.tasks.values()} == {str(10**15)}
    assert api.jobs[out.strip()]["budget_wei"] == str(10**17)


def test_submit_sends_settlement_method(api: FakeApi, capsys: pytest.CaptureFixture[str]) -> None:
    options = ("--reward", "20gwei", "--settle", "channel", "--detach")
    code, out, _ = swarm(capsys, "submit", "urls.txt", *options)

    assert code == 0
    assert api.jobs[out.strip()]["settle"] == "channel"


@pytest.mark.parametrize(
    ("options", "account", "expected"),
    [
        (("--reward", "0.1eth", "--budget", "0.3eth"), PAID, ("budget_exceeded", 2)),
        (("--reward", "0.2eth"), PAID, ("allowance_exceeded", 1)),
        (("--reward", "1wei"), {"owner": "alice", "role": "requester"}, ("unpaid_swarm", 1)),
        (("--reward", "1"), PAID, ("has no unit", 2)),
    ],
)
def test_invalid_rewards_are_rejected_before_submitting(
    api: FakeApi,
    capsys: pytest.CaptureFixture[str],
    options: tuple[str, ...],
    account: dict[str, Any],
    expected: tuple[str, int],
) -> None:
    api.account = account
    code, _, err = swarm(capsys, "submit", "urls.txt", *options)

    assert code == expected[1]
    assert expected[0] in err
    assert not api.tasks
    assert ("POST", "/v1/tasks") not in api.requests


def test_quote_totals_costs_without_submitting(api: FakeApi, capsys: pytest.CaptureFixture[str]) -> None:
    code, out, _ = swarm(capsys, "quote", "urls.txt", "--reward", "0.001eth", "--json")

    quote = json.loads(out)
    assert code == 0
    assert (quote["tasks"], quote["rewards_wei"], quote["fits"]) == (4, str(4 * 10**15), True)
    assert quote["gas_wei"] == str(quote["gas"] * 10**9)
    assert quote["allowance_left_wei"] == str(6 * 10**17)
    assert api.requests == [("GET", "/v1/account")]


def test_quote_prints_units(api: FakeApi, capsys: pytest.CaptureFixture[str]) -> None:
    code, out, err = swarm(capsys, "quote", "urls.txt", "--reward", "0.2eth")

    assert code == 1
    assert "0.8eth (4 x 0.2eth)" in out
    assert "base fee of 1gwei" in out
    assert "0.6eth left" in out
    assert "allowance" in err


def test_quote_fails_in_unpaid_swarm(api: FakeApi, capsys: pytest.CaptureFixture[str]) -> None:
    api.account = {"owner": "alice", "role": "requester"}
    code, out, err = swarm(capsys, "quote", "urls.txt", "--reward", "0.2eth")
    assert (code, out) == (1, "")
    assert "unpaid_swarm" in err
    assert "--rpc" in err


def test_quote_omits_gas_cost_without_base_fee(api: FakeApi, capsys: pytest.CaptureFixture[str]) -> None:
    del api.account["base_fee_wei"]
    code, out, _ = swarm(capsys, "quote", "urls.txt", "--reward", "0.001eth")
    assert code == 0
    assert "gas cost" not in out


@pytest.mark.parametrize(
    ("tasks", "measured"),
    [
        (1, GAS["create, from the value sent"]["gas"] + GAS["complete, a known account"]["gas"]),
        (500, GAS["createBatch"]["gas"] + 2.5 * GAS["completeBatch, 50 workers"]["gas"]),
        (10_000, 20 * GAS["createBatch"]["gas"] + 50 * GAS["completeBatch, 50 workers"]["gas"]),
    ],
)
def test_gas_estimate_matches_contract_measurements(tasks: int, measured: float) -> None:
    assert path_a_gas(tasks) == pytest.approx(measured, rel=0.03)


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        (("--reward", "2gwei", "--budget", "1gwei"), "the rewards for 1 task total 2gwei, but the budget is 1gwei"),
        (("--reward", "0.7eth"), "your allowance has 0.6eth left"),
        (("--reward", "1gwei"), "a paid crawl needs --budget, or a --max-pages other than the default"),
        (("--reward", "1gwei", "--max-pages", "100000"), "set --max-pages to 99999"),
        (("--reward", "1gwei", "--budget", "1gwei", "--acceptance", "spot-check"), "1 task and 1 spot check total"),
        (("--budget", "1eth"), "--budget and --settle require --reward"),
    ],
)
def test_crawl_checks_its_payment_options_before_submitting(
    api: FakeApi, capsys: pytest.CaptureFixture[str], options: tuple[str, ...], expected: str
) -> None:
    code, _, err = swarm(capsys, "crawl", "https://site.example/", *options)

    assert code != 0
    assert expected in err
    assert not api.tasks


def test_an_unpaid_swarm_does_not_ask_for_a_budget(api: FakeApi, capsys: pytest.CaptureFixture[str]) -> None:
    api.account = {"owner": "alice", "role": "requester"}
    _, _, err = swarm(capsys, "crawl", "https://site.example/", "--reward", "1gwei")

    assert "payments are off" in err
    assert "--budget" not in err
