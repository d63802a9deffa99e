"""An end-to-end test of deposits, allowances, receipts and the secrecy of the payer key."""

from __future__ import annotations

import asyncio
import json
import secrets
import sqlite3
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

import attrs
import httpx
import pytest

from harness.patience import TEST_TIMEOUT_S
from harness.preloaded import run
from harness.scene import Root, Scene, until
from harness.services.hardhat import Chain, Hardhat, fresh_chain
from harness.vouchers import all_have
from rendezvous.chain.rpc import open_rpc
from tests.acceptance.test_paid import read_page

pytestmark = pytest.mark.slow

PASSPHRASE = f"correct horse {secrets.token_hex(8)}"
BLOCK_MS = 200
PAGES = 4


@attrs.frozen
class Wallet:
    """A running chain and the payer's secret files."""

    url: str
    chain: Chain
    key_file: Path
    passphrase_file: Path


@pytest.fixture
def wallet(hardhat: Hardhat, tmp_path: Path) -> Iterator[Wallet]:
    async def mine(on: bool) -> Chain | None:
        async with open_rpc(hardhat.url) as rpc:
            chain = await fresh_chain(rpc) if on else None
            await rpc.call("evm_setAutomine", not on)
            await rpc.call("evm_setIntervalMining", BLOCK_MS if on else 0)
            return chain

    chain = asyncio.run(mine(True))
    assert chain is not None
    secret = tmp_path / "secrets"
    secret.mkdir(mode=0o700)
    files = secret / "key", secret / "passphrase"
    for file, text in zip(files, (chain.key.hex(), PASSPHRASE), strict=True):
        file.write_text(text + "\n")
        file.chmod(0o600)
    yield Wallet(hardhat.url, chain, *files)
    asyncio.run(mine(False))


class Programs:
    """A command runner that records all output."""

    def __init__(self, directory: Path, wallet: Wallet) -> None:
        self._environment = {
            "XDG_STATE_HOME": str(directory / "state"),
            "SWARM_ROOT_PASSPHRASE_FILE": str(wallet.passphrase_file),
        }
        self.outputs: list[str] = []

    def run(self, program: str, *arguments: str, code: int = 0, **environment: str) -> str:
        """Assert a command's exit code. Return its standard output on success, and otherwise its standard error."""
        result = run(program, *arguments, env={**self._environment, **environment})
        self.outputs.append(result.stdout + result.stderr)
        assert result.returncode == code, result.stdout + result.stderr
        return result.stdout.strip() if code == 0 else result.stderr


def has_field(output: str, name: str, amount: str) -> bool:
    return any(line.split()[:2] == [name, amount] for line in output.splitlines())


def settled(root: Root, tasks: list[str]) -> list[dict[str, Any]] | None:
    views = [root.api.task(task) for task in tasks]
    return views if all(view.get("paid") or view.get("refunded") for view in views) else None


def files_containing(directory: Path, secrets_: Iterable[bytes], *, exclude: Path) -> list[str]:
    paths = []
    for path in directory.rglob("*"):
        if path.is_file() and exclude not in path.parents:
            body = path.read_bytes().lower()
            paths += [str(path) for secret in secrets_ if secret.lower() in body]
    return paths


def test_requester_pays_within_allowance_and_payer_key_never_leaks(
    scene: Scene, wallet: Wallet, tmp_path: Path
) -> None:
    programs, data = Programs(scene.directory, wallet), str(scene.directory / "root-data")
    rpc = wallet.url.replace("://", "://user:hunter2@") + "/v3/hunter2?key=hunter2"
    chain = ("--rpc", rpc, "--contract", wallet.chain.contract)
    programs.run("swarm-root", "init", "--data", data)
    address = programs.run("swarm-root", "wallet", "import", "--key-file", str(wallet.key_file), "--data", data)
    assert address == wallet.chain.signer.address

    root = scene.root(*chain, "--passphrase-file", str(wallet.passphrase_file), "--finality", "2", "--host-rate", "0",
                      "--p2p", "off", "--allow-private", "on")  # fmt: skip
    site = scene.site("--pages", str(PAGES))

    # The status names the chain, without the secrets in its URL.
    operator = {"SWARM_URL": root.url, "SWARM_KEY": root.operator_key}
    status = " ".join(programs.run("swarm", "status", **operator).split())
    assert f"chain hardhat (ID 31337) at {wallet.url} contract {wallet.chain.contract}" in status
    assert "hunter2" not in programs.run("swarm", "status", "--json", **operator) + json.dumps(root.ready)

    # Deposit and withdraw.
    programs.run("swarm-root", "deposit", "1eth", "--data", data, *chain)
    show = ("wallet", "show", "--data", data, *chain)
    until(lambda: has_field(programs.run("swarm-root", *show), "available", "1eth"), "the deposit")
    recipient = "0x000000000000000000000000000000000000dEaD"
    programs.run("swarm-root", "withdraw", "0.25eth", "--to", recipient, "--data", data, *chain)
    until(lambda: has_field(programs.run("swarm-root", *show), "available", "0.75eth"), "the withdrawal")
    assert "less than 1eth" in programs.run("swarm-root", "withdraw", "1eth", "--to", recipient, "--data", data, *chain,
                                            code=2)  # fmt: skip

    # The requester may spend 0.006 ETH.
    keys = ("swarm-root", "keys")
    key = programs.run(*keys, "add", "requester", "carol", "--allowance", "0.006eth", "--data", data)
    carol = {"SWARM_URL": root.url, "SWARM_KEY": key}
    urls = [f"{site}/item/{number}" for number in range(1, PAGES + 1)] + [f"{site}/missing"]
    quoted = json.loads(programs.run("swarm", "quote", *urls, "--reward", "0.001eth", "--json", **carol))
    assert (quoted["rewards_wei"], quoted["fits"]) == (str(5 * 10**15), True)
    assert int(quoted["gas_wei"]) > 0
    output = programs.run("swarm", "submit", *urls, "--reward", "0.002eth", code=1, **carol)
    assert "allowance_exceeded" in output
    output = programs.run("swarm", "submit", *urls, "--reward", "0.001eth", "--budget", "0.004eth", code=2, **carol)
    assert "budget_exceeded" in output
    paid = ("--extract", "title=h1::text", "--reward", "0.001eth", "--budget", "0.005eth", "--detach")
    job = programs.run("swarm", "submit", *urls, *paid, **carol)

    tasks = [task["id"] for task in root.api.tasks_of(job)]
    # A task that fails before it is funded needs no refund, so the worker joins only afterwards.
    until(lambda: all_have(root, tasks, "on_chain"), "every task to be funded", guard=[root.process])
    alice = scene.worker(root, "--p2p", "off", "--allow-private", "on", "--name", "alice", name="alice")
    views = until(lambda: settled(root, tasks), "every task to be settled", guard=[root.process])
    assert sorted(view["status"] for view in views) == ["completed"] * PAGES + ["failed"]
    output = programs.run(*keys, "allowance", "carol", "--data", data)
    assert "spent or reserved 0.004eth" in output  # the failed task was refunded

    # Only the job's owner sees its cost.
    cost = json.loads(programs.run("swarm", "show", job, "--json", **carol))["cost"]
    assert (cost["cost_wei"], cost["reserved_wei"], cost["left_wei"]) == (str(4 * 10**15), "0", str(10**15))
    dave = {"Authorization": f"Bearer {programs.run(*keys, 'add', 'requester', 'dave', '--data', data)}"}
    paths = (f"/v1/jobs/{job}/cost", f"/v1/tasks/{tasks[0]}", "/v1/earnings")
    statuses = [
        httpx.get(root.url + path, headers=dave, trust_env=False, timeout=TEST_TIMEOUT_S).status_code for path in paths
    ]
    assert statuses == [404, 404, 403]
    listed = httpx.get(f"{root.url}/v1/workers", headers=dave, trust_env=False, timeout=TEST_TIMEOUT_S)
    assert {(item["payout"], item.get("earnings")) for item in listed.json()["data"]["items"]} == {("", None)}

    # The dashboard lists the transactions.
    page = read_page(root, "/money")
    assert all(
        text in page for text in ("1 deposit up to 1 eth", "1 withdrawal 0.25 eth 0x0000…dEaD", "1 task refunded")
    )
    assert "Paid to workers 0.004 eth in final blocks Pending 0 eth" in page
    assert all(text in page for text in ("Reserved 0 eth", "0.746 eth free in the contract", " eth alice"))
    job_page = read_page(root, f"/jobs/{job}")
    assert "Cost 0.004 eth Budget left 0.001 eth of 0.005 eth" in job_page
    assert "Rewards on chain 5 1 refunded Rewards paid 4 of 4 earned" in job_page
    assert "not recorded" not in page
    assert "Spending All payments Paid to workers 0.004 eth Pending 0 eth Reserved 0 eth Gas" in read_page(root, "/")

    # Receipts can be verified offline.
    for view in views:
        if view["status"] != "completed":
            programs.run("swarm", "receipt", view["id"], code=1, **carol)
            continue
        path = str(scene.directory / "receipt.json")
        programs.run("swarm", "receipt", view["id"], "-o", path, **carol)
        page = programs.run("swarm", "verify", path, "--signer", address)
        assert alice.address is not None
        assert alice.address in page
        assert "0.001eth" in page

    # Neither the key nor its passphrase appears in any log, ledger, output or command line.
    hidden = [wallet.chain.key, wallet.chain.key.hex().encode(), PASSPHRASE.encode()]
    command_lines = [Path(f"/proc/{process.pid}/cmdline").read_bytes() for process in scene.running if process.alive]
    assert len(command_lines) == 3
    root.process.stop()  # checkpoints the write-ahead log
    assert files_containing(tmp_path, hidden, exclude=wallet.key_file.parent) == []
    haystack = b"\0".join(
        [*command_lines, *(text.encode() for text in programs.outputs), scene.tails().encode()]
    ).lower()
    assert [secret for secret in hidden if secret.lower() in haystack] == []
    with sqlite3.connect(f"file:{data}/ledger.sqlite?mode=ro", uri=True) as ledger:
        dump = "\n".join(ledger.iterdump()).encode().lower()
    assert [secret for secret in hidden if secret.lower() in dump or secret.hex().encode() in dump] == []

    # The payments are still shown if the root is started without the chain.
    unpaid = scene.root("--p2p", "off")
    assert unpaid.api.call("GET", f"/v1/jobs/{job}/cost").ok() == cost
    assert "Cost 0.004 eth" in read_page(unpaid, f"/jobs/{job}")
    assert [worker["earnings"]["paid_wei"] for worker in unpaid.api.workers()] == [str(4 * 10**15)]
    assert "0.004 eth" in read_page(unpaid, "/")
