"""The report of ``swarm-worker wallet``."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, Final

from swarm.errors import ApiError, ApiUnreachable, MalformedInput
from swarm.eth.amounts import format_eth
from swarm.model import MAX_TIMESTAMP
from swarm.system.text.counts import number_of
from swarm.system.text.durations import format_time

#: The rest of the report does not need the root, so it does not wait long.
ROOT_TIMEOUT_S: Final = 3.0


def fetch_earnings(directory: Path) -> dict[str, int] | None:
    """Ask the root for the worker's earnings in both settlement modes. Return None if it does not report them."""
    from swarm.cli.doctor.directory import find_home
    from swarm.client.http import ApiHttp, decode_data
    from swarm.wire.payments import EarningsView

    home = find_home(directory, is_named=True)
    if home is None or home.url is None or home.key is None:
        return None
    try:
        with ApiHttp(home.url, home.key, timeout_s=ROOT_TIMEOUT_S, ca_file=home.ca_file) as api:
            earnings = decode_data(api.send("GET", "/v1/earnings"), EarningsView)
    except (ApiError, ApiUnreachable, MalformedInput):
        return None
    return {"paid_wei": int(earnings.paid_wei), "pending_wei": int(earnings.pending_wei), "rewards": earnings.rewards}


def list_lines(report: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield the names and values of a wallet report, earnings first."""
    if earnings := report.get("earnings"):
        earned = format_eth(earnings["paid_wei"] + earnings["pending_wei"])
        yield "earned", f"{earned} in {number_of(earnings['rewards'], 'reward')}, according to the root"
        yield "  paid", format_eth(earnings["paid_wei"])
        yield "  pending", format_eth(earnings["pending_wei"])
    elif report["channels"]:
        yield "earned", "unknown: the root did not report it; per-task rewards are in the balance"
    if count := report["unpaid_fetches"]:
        worth = f"{number_of(count, 'result')} worth {format_eth(report['unpaid_wei'])}"
        yield "awaiting", f"vouchers for {worth}, if accepted"
    if "node" in report:
        yield "balance", format_eth(report["ether_wei"])
    yield "address", report["address"]
    if "payout" in report:
        yield "payout", report["payout"]
    if "node" in report:
        yield "node", f"{report['node']} ({report['node_is']})"
    for channel in report["channels"]:
        if channel["earned_wei"] or channel.get("locked_wei"):
            yield from _list_channel(channel)
        if channel.get("credit_wei"):
            yield "credited", f"{format_eth(channel['credit_wei'])}, held for you by {channel['contract']}"
            yield "  cause", "the payout address rejected these rewards, which count as paid"
            yield "  collect", "swarm-worker withdraw --credit ADDRESS"


def _list_channel(channel: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    yield "channel", f"{channel['contract']} on chain {channel['chain_id']}"
    yield "  payer", channel["payer"]
    yield "  vouchers", f"{format_eth(channel['earned_wei'])} for {number_of(channel['tasks'], 'task')}"
    if "locked_wei" in channel:
        yield "  redeemed", format_eth(channel["redeemed_wei"])
        yield "  due now", format_eth(channel["due_wei"]) + "; run: swarm-worker redeem" * bool(channel["due_wei"])
        yield "  locked", format_eth(channel["locked_wei"])
    if channel.get("exit_at"):
        exit_time = format_time(min(channel["exit_at"], MAX_TIMESTAMP))
        advice = "; redeem now" if channel["due_wei"] else ""
        yield "  exit", f"the payer can withdraw the locked funds from {exit_time}{advice}"
