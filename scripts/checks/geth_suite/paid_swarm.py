"""A swarm that pays through a geth node, and the check of its accounts."""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Mapping
from typing import Any, Final, TypeVar

import attrs
from eth_account import Account

from harness.preloaded import run
from harness.scene import Root, Scene, WaitTimeout, Worker, noop, until
from harness.sites import Page, open_site, reply
from rendezvous.chain import escrow
from scripts.checks.geth_suite.node import Geth
from scripts.checks.geth_suite.proxy import Proxy
from swarm.eth import calldata
from swarm.eth.amounts import format_eth
from swarm.eth.vouchers import Channel

T = TypeVar("T")

#: Long enough for several transactions to become final, one after another.
TIMEOUT_S: Final = 240.0
CRAWL_TIMEOUT_S: Final = 900.0
ITEMS_PER_LIST: Final = 10
LOCAL: Final = ("--p2p", "off", "--allow-private", "on")
_PASSPHRASE: Final = "correct horse"  # noqa: S105 -- for a throwaway key


def build_shop(pages: int) -> dict[str, Page]:
    """Build a site with this many pages. Each list page links to ten items, and to the next two lists."""
    lists = -(-pages // (ITEMS_PER_LIST + 1))
    items = [f"/item/{number}" for number in range(pages - lists)]
    paths = ["/", *(f"/list/{number}" for number in range(1, lists))]
    links: dict[str, list[str]] = {path: [] for path in items}
    for number, path in enumerate(paths):
        links[path] = items[number * ITEMS_PER_LIST :][:ITEMS_PER_LIST] + paths[number + 1 : number + 3]
    links["/"] += paths[20::20]  # shortens the chain of lists
    site: dict[str, Page] = {}
    for path, targets in links.items():
        body = f"<h1>Page {path}</h1>" + "".join(f'<a href="{target}">{target}</a>' for target in targets)
        site[path] = reply(body.encode(), headers={"Content-Type": "text/html"})
    return site


def crawl_shop(root: Root, pages: int, *options: str) -> tuple[float, float]:
    """Crawl a new shop with ``swarm crawl``, and return the monotonic times at which that began and ended."""
    output = root.scene.directory / f"{root.name}-rows.jsonl"
    with open_site(build_shop(pages), keep_alive=True) as site:
        argv = ["swarm", "crawl", f"{site.url}/", "-e", "title=h1::text", "-o", str(output), *options]
        started_at = time.monotonic()
        crawl = root.scene.start(
            f"{root.name}-crawl", argv, env={"SWARM_URL": root.url, "SWARM_KEY": root.operator_key}
        )
        assert crawl.wait(CRAWL_TIMEOUT_S) == 0, crawl.tail()
        ended_at = time.monotonic()
    rows = len(output.read_text().splitlines())
    assert rows == pages, f"the crawl found {rows} of {pages} pages"
    return started_at, ended_at


@attrs.frozen(kw_only=True)
class Spending:
    """The payer's mined transactions."""

    transactions: int
    gas: int
    fee_wei: int

    def __str__(self) -> str:
        return f"{self.gas:,} gas in {self.transactions} transactions, {format_eth(self.fee_wei)}"


class PaidSwarm:
    """A contract, a proxy in front of its node, and a root with default payment settings.

    Attributes:
        figures: The measurements so far, which are printed even if the scenario fails.
    """

    root: Root
    contract: str
    node_url: str

    def __init__(self, scene: Scene, geth: Geth) -> None:
        self.scene = scene
        self.geth = geth
        self.proxy = Proxy(geth)
        self.workers: list[Worker] = []
        self.figures: list[str] = []
        self._wallet = scene.directory / "wallet.json"
        self._chain_options: list[str] = []

    def start(self, *options: str, workers: int = 2) -> None:
        """Deploy the contract, and start the root and its workers."""
        self.contract = self.geth.deploy()
        signing = self.connect()
        self._chain_options = ["--rpc", self.node_url, "--contract", self.contract, "--chain-key", str(self._wallet)]
        self.root = self.scene.root(*signing, "--contract", self.contract, *LOCAL, *options)
        for _ in range(workers):
            self.add_worker()

    def connect(self) -> list[str]:
        """Start the proxy and save the payer's key. Return the options with which ``swarm-root`` uses them."""
        self.node_url = self.scene.closing.enter_context(open_site({"/": self.proxy.serve}, keep_alive=True)).url
        passphrase = self.scene.directory / "passphrase"
        passphrase.write_text(_PASSPHRASE)
        self._wallet.write_text(json.dumps(Account.encrypt(self.geth.payer.key, _PASSPHRASE, iterations=2)))
        for file in (self._wallet, passphrase):
            file.chmod(0o600)
        return ["--rpc", self.node_url, "--chain-key", str(self._wallet), "--passphrase-file", str(passphrase)]

    def add_worker(self, *options: str, env: Mapping[str, str] | None = None) -> Worker:
        worker = self.scene.worker(self.root, *LOCAL, *options, name=f"worker-{len(self.workers) + 1}", env=env)
        self.workers.append(worker)
        return worker

    def operate(self, *arguments: str) -> str:
        """Run a ``swarm-root`` command on the root's data directory, and return its output."""
        result = run("swarm-root", *arguments, "--data", str(self.root.data))
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout

    def submit(self, tasks: int, reward_wei: int, **fields: str) -> str:
        """Submit tasks that make no requests, and return the job's ID."""
        more = {"reward_wei": str(reward_wei)}
        return str(self.root.api.submit([noop(more=more) for _ in range(tasks)], **fields)["job"])

    def count(self, job: str, flag: str) -> int:
        """Count a job's tasks that are ``accepted``, ``on_chain``, ``paid`` or ``refunded``."""
        return sum(bool(task.get(flag)) for task in self.root.api.tasks_of(job))

    def wait_for(self, probe: Callable[[], T], what: str, *, within_s: float = TIMEOUT_S) -> T:
        """Poll once a second, and quote the root's alerts on a timeout."""

        def probe_slowly() -> T:
            time.sleep(1)
            return probe()

        try:
            return until(probe_slowly, what, within_s=within_s, guard=[self.root.process])
        except WaitTimeout as exc:
            alerts = {f"{event['code']}: {event['message']}" for event in self.root.process.events("chain_alert")}
            raise WaitTimeout("; ".join([str(exc), *sorted(alerts)])) from None

    def list_channels(self) -> list[dict[str, Any]]:
        return list(json.loads(self.operate("channel", "list", "--json", "--chain-key", str(self._wallet))))

    def pay_out(self) -> None:
        """Wait until all vouchers are covered by collateral, then pay them."""
        self.wait_for(lambda: not self.root.api.call("GET", "/v1/status").ok()["awaiting_funding"], "the collateral")
        self.operate("channel", "pay", "--all", "--yes", *self._chain_options)

    def close_channels(self) -> None:
        """Start to reclaim all collateral, and wait until the chain shows it."""
        self.operate("channel", "close", "--all", "--chain-key", str(self._wallet))
        self.wait_for(lambda: all(self._read_channel(worker).exit_at for worker in self.workers), "the exits")

    def read_spending(self) -> Spending:
        receipts = list(self.geth.list_receipts())
        return Spending(
            transactions=len(receipts),
            gas=sum(int(receipt["gasUsed"], 16) for receipt in receipts),
            fee_wei=sum(int(receipt["gasUsed"], 16) * int(receipt["effectiveGasPrice"], 16) for receipt in receipts),
        )

    def list_events(self, name: str) -> list[escrow.ContractEvent]:
        query = {"address": self.contract, "fromBlock": "0x0", "topics": [escrow.topic_of(name)]}
        return list(filter(None, map(escrow.decode_event, self.geth.call("eth_getLogs", query))))

    def check_accounts(self, rewards_wei: int) -> Spending:
        """Wait until these rewards are paid, and check every account to the wei. Return the payer's gas."""
        self.wait_for(lambda: sum(self._read_paid_wei().values()) >= rewards_wei, "the root to report the payments")
        balances = {worker.address: self.geth.read_balance(worker.address or "") for worker in self.workers}
        received_wei = sum(balances.values())
        assert received_wei == rewards_wei, f"the workers received {received_wei} wei instead of {rewards_wei}"
        reported = self._read_paid_wei()
        assert reported == balances, f"the root reports payments of {reported}, but the balances are {balances}"

        payer = self.geth.payer.address
        held_wei = self.geth.read_balance(self.contract)
        free_wei = escrow.decode_balance(self._view(calldata.balance_call(payer)))
        locked_wei = sum(self._read_channel(worker).locked_wei for worker in self.workers)
        assert held_wei == free_wei + locked_wei, f"{held_wei - free_wei - locked_wei} wei are left in open tasks"
        spending = self.read_spending()
        missing_wei = self.geth.funded_wei - self.geth.read_balance(payer) - spending.fee_wei - held_wei - rewards_wei
        assert not missing_wei, f"{missing_wei} wei of the payer's are unaccounted for"
        self.figures.append(f"balanced: {format_eth(rewards_wei)} of rewards; {spending}")
        return spending

    def _read_paid_wei(self) -> dict[str | None, int]:
        entries = self.root.api.workers()
        return {entry["address"]: int((entry.get("earnings") or {}).get("paid_wei", 0)) for entry in entries}

    def _read_channel(self, worker: Worker) -> Channel:
        return escrow.decode_channel(self._view(calldata.channel_call(self.geth.payer.address, worker.address or "")))

    def _view(self, data: bytes) -> str:
        return str(self.geth.call("eth_call", {"to": self.contract, "data": "0x" + data.hex()}, "latest"))
