"""Scenarios that measure what payments cost on a healthy chain."""

from __future__ import annotations

import json
from concurrent.futures import ThreadPoolExecutor
from typing import Final

from scripts.checks.geth_suite.node import GWEI
from scripts.checks.geth_suite.paid_swarm import LOCAL, PaidSwarm, crawl_shop
from swarm.eth.amounts import format_eth
from swarm.eth.gas import CHANNEL_BASE_GAS, TOP_UP_GAS, estimate_usage

#: About $0.50 per 1,000 pages.
REWARD_WEI: Final = 250 * GWEI
PAYING: Final = ("--reward", f"{REWARD_WEI}wei")
SMALL_PAGES: Final = 150
LARGE_PAGES: Final = 5_000
LARGE_RATE_PER_S: Final = 25
LARGE_WORKERS: Final = 4
#: This covers one deposit per worker and one payout, but no top-up.
MAX_CHANNEL_GAS_PER_PAGE: Final = 1_500
MAX_SLOWDOWN: Final = 1.1
MAX_CALLS_PER_MINUTE: Final = 300
#: The relative error that an estimate may have.
MAX_ERROR: Final = 0.25


def check_small_channel_crawl(swarm: PaidSwarm, *, limit_pages: int) -> None:
    """Two workers crawl 150 pages for vouchers, cheaply, within the page limit, and nearly as fast as unpaid ones."""
    swarm.start()
    unpaid_root = swarm.scene.root(*LOCAL, name="unpaid")
    swarm.scene.workers(unpaid_root, *LOCAL, names=["unpaid-1", "unpaid-2"])
    limit = ("--max-pages", str(limit_pages))
    with ThreadPoolExecutor() as pool:
        unpaid = pool.submit(crawl_shop, unpaid_root, SMALL_PAGES, *limit)
        started_at, ended_at = crawl_shop(swarm.root, SMALL_PAGES, *PAYING, "--settle", "channel", *limit)
    paid_s = ended_at - started_at
    unpaid_s = unpaid.result()[1] - unpaid.result()[0]
    swarm.figures.append(f"{paid_s:.0f} s, against {unpaid_s:.0f} s unpaid")
    swarm.pay_out()
    gas = swarm.check_accounts(SMALL_PAGES * REWARD_WEI).gas
    _check_collateral(swarm, limit_pages)
    if limit_pages == SMALL_PAGES:
        gas -= _check_top_ups(swarm) * (CHANNEL_BASE_GAS + TOP_UP_GAS)
    _compare_gas(swarm, gas, SMALL_PAGES, settle="channel")
    assert gas <= MAX_CHANNEL_GAS_PER_PAGE * SMALL_PAGES, f"more than {MAX_CHANNEL_GAS_PER_PAGE:,} gas per page"
    assert paid_s <= MAX_SLOWDOWN * unpaid_s, "payments slowed the crawl down"


def check_small_task_crawl(swarm: PaidSwarm) -> None:
    """Two workers crawl 150 pages that are paid per task, within the free quota of an RPC provider."""
    swarm.start()
    started_at, ended_at = crawl_shop(swarm.root, SMALL_PAGES, *PAYING, "--max-pages", str(SMALL_PAGES))
    times = [at for at in swarm.proxy.called_at if started_at <= at <= ended_at]
    mean = 60 * len(times) / (ended_at - started_at)
    most = max(sum(first <= at < first + 60 for at in times) for first in times)
    swarm.figures.append(f"{ended_at - started_at:.0f} s; {mean:.0f} RPC calls a minute, {most} in the busiest")
    gas = swarm.check_accounts(SMALL_PAGES * REWARD_WEI).gas
    _compare_gas(swarm, gas, SMALL_PAGES, settle="task")
    assert mean <= MAX_CALLS_PER_MINUTE, f"more than {MAX_CALLS_PER_MINUTE} RPC calls a minute"


def check_large_crawl(swarm: PaidSwarm, *, settle: str) -> None:
    """Four workers crawl 5,000 pages at 25 a second."""
    swarm.start("--host-rate", str(LARGE_RATE_PER_S), workers=LARGE_WORKERS)
    options = (*PAYING, "--settle", settle, "--max-pages", str(2 * LARGE_PAGES))
    options += ("--disable-guard", "traps")  # the pages differ only in their numbers
    started_at, ended_at = crawl_shop(swarm.root, LARGE_PAGES, *options)
    swarm.figures.append(f"{ended_at - started_at:.0f} s")
    if settle == "channel":
        swarm.pay_out()
    gas = swarm.check_accounts(LARGE_PAGES * REWARD_WEI).gas
    if settle == "channel":
        _check_collateral(swarm, 2 * LARGE_PAGES)
    _compare_gas(swarm, gas, LARGE_PAGES, settle=settle)


def check_quote(swarm: PaidSwarm, *, tasks: int = 4) -> None:
    """`swarm quote` predicts the fees of a job when the tip is most of the gas price."""
    swarm.proxy.tip_wei = GWEI
    swarm.start("--host-rate", "0", workers=1)
    urls = [f"https://shop.example/{number}" for number in range(tasks)]
    quote = json.loads(swarm.scene.swarm("quote", *urls, *PAYING, "--json"))
    quoted_wei = int(quote["gas_wei"])
    swarm.figures.append(f"quoted {quote['gas']:,} gas, {format_eth(quoted_wei)}")
    swarm.submit(len(urls), REWARD_WEI)
    fee_wei = swarm.check_accounts(len(urls) * REWARD_WEI).fee_wei
    assert abs(quoted_wei - fee_wei) <= MAX_ERROR * fee_wei, "the quote is wrong"


def _compare_gas(swarm: PaidSwarm, gas: int, pages: int, *, settle: str) -> None:
    estimate = estimate_usage(pages, settle=settle, workers=len(swarm.workers), is_crawl=True).gas
    swarm.figures.append(f"{gas / pages:,.0f} gas per page; {estimate / pages:,.0f} estimated")
    assert abs(estimate - gas) <= MAX_ERROR * gas, "the estimate is wrong"


def _check_top_ups(swarm: PaidSwarm) -> int:
    """Check that a crawl that used up its page limit made only necessary top-ups, and return their number.

    The first deposits divide the limit among the workers before their shares are known, and collateral cannot move to
    another channel. Beyond the limit, the root deposits only what is earned, so each further page may need a top-up.
    """
    deposits: dict[str, list[int]] = {}
    for event in swarm.list_events("ChannelFunded"):
        deposits.setdefault(event.args["worker"], []).append(event.args["amount"] // REWARD_WEI)
    swarm.figures.append(f"rewards in each deposit: {list(deposits.values())}; the gas per page omits top-ups")
    even_share = SMALL_PAGES / len(swarm.workers)
    undivided = max(0, SMALL_PAGES - sum(amounts[0] for amounts in deposits.values()))
    count = 0
    for channel in swarm.list_channels():
        first, *top_ups = deposits[channel["worker"]]
        excess = max(0, int(channel["earned_wei"]) // REWARD_WEI - first)
        assert abs(first - even_share) <= MAX_ERROR * even_share, "a first deposit is far from an even share"
        assert sum(top_ups) <= max(excess, undivided), "a top-up was not needed"
        count += len(top_ups)
    return count


def _check_collateral(swarm: PaidSwarm, limit_pages: int) -> None:
    """Check that only earned rewards were deposited beyond the page limit."""
    earned = {channel["worker"]: int(channel["earned_wei"]) for channel in swarm.list_channels()}
    deposited = dict.fromkeys(earned, 0)
    events = swarm.list_events("ChannelFunded")
    for event in events:
        worker = event.args["worker"]
        deposited[worker] += event.args["amount"]
        is_within_limit = sum(deposited.values()) <= limit_pages * REWARD_WEI
        assert is_within_limit or deposited[worker] <= earned[worker], "the collateral exceeds the page limit"
    shares = ", ".join(f"{earned[worker] // REWARD_WEI} of {deposited[worker] // REWARD_WEI}" for worker in earned)
    swarm.figures.append(f"{len(events)} deposits; rewards earned of those deposited: {shares}; limit {limit_pages:,}")
