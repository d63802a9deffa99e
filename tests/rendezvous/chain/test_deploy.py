"""Tests for ``swarm-root contract`` on a real node."""

from __future__ import annotations

import asyncio
import json
import secrets
from collections.abc import Callable
from pathlib import Path
from typing import Any

import attrs
import httpx
import pytest
from eth_account import Account

from harness.ledger import World
from harness.patience import TEST_TIMEOUT_S
from harness.services.hardhat import ETHER, Hardhat
from harness.sites import ReceivedRequest, open_site, reply
from rendezvous.apps.table import APPLICATIONS
from rendezvous.chain.deploy import open_chain
from rendezvous.chain.escrow import deploy_data
from rendezvous.cli import run
from rendezvous.commands.base import apply
from rendezvous.commands.ledger import existing_ledger
from rendezvous.directory import ContractFile, find_directory
from rendezvous.ledger.cluster.registry import register, unregister
from rendezvous.ledger.cluster.roles import RootInfo
from rendezvous.ledger.money.ops import ClaimSender
from rendezvous.root import open_root
from rendezvous.settings import RootSettings
from swarm.errors import ConfigurationError, UnreachableError
from swarm.system.net.bind import Bind

Run = Callable[..., int]


@attrs.frozen
class Operator:
    """A data directory with a wallet that has ether on the node."""

    url: str
    data: Path
    address: str
    passphrase_file: Path

    def deploy(self, *args: str) -> int:
        options = ("--rpc", self.url, "--data", str(self.data), "--passphrase-file", str(self.passphrase_file))
        return run(["contract", "deploy", *options, *args])

    def reset(self, *args: str) -> int:
        options = ("--rpc", self.url, "--data", str(self.data), "--passphrase-file", str(self.passphrase_file))
        return run(["contract", "reset", *options, *args])

    def show(self, *args: str) -> int:
        return run(["contract", "show", "--rpc", self.url, "--data", str(self.data), *args])


def rpc_call(url: str, method: str, *params: Any) -> Any:
    body = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
    return httpx.post(url, json=body, timeout=TEST_TIMEOUT_S).json()["result"]


@pytest.fixture
def operator(hardhat: Hardhat, tmp_path: Path) -> Operator:
    data, key = tmp_path / "root", secrets.token_bytes(32)
    assert run(["init", "--data", str(data)]) == 0
    wallet, passphrase = data / "wallet.json", tmp_path / "passphrase"
    wallet.write_text(json.dumps(Account.encrypt(key, "correct horse", iterations=2)))
    passphrase.write_text("correct horse\n")
    for file in (wallet, passphrase):
        file.chmod(0o600)
    address = Account.from_key(key).address
    rpc_call(hardhat.url, "evm_setAutomine", True)
    rpc_call(hardhat.url, "hardhat_setBalance", address, hex(ETHER))
    return Operator(hardhat.url, data, address, passphrase)


def test_a_start_that_failed_for_lack_of_a_contract_does_not_prevent_deploying(operator: Operator) -> None:
    settings = RootSettings(data=operator.data, rpc=operator.url, p2p=False)
    with pytest.raises(ConfigurationError, match="no contract has been deployed"):
        asyncio.run(open_root(settings, APPLICATIONS, stop=asyncio.Event()).__aenter__())
    assert operator.deploy("--yes") == 0


def test_deployment_is_printed_saved_and_recognised(operator: Operator, capsys: pytest.CaptureFixture[str]) -> None:
    capsys.readouterr()
    assert operator.deploy("--yes", "--json", "--exit-delay", "1h", "--chain-id", "31337") == 0
    output = capsys.readouterr()
    deployment = json.loads(output.out)
    saved = find_directory(operator.data).contract()
    assert saved is not None
    assert (deployment["contract"], deployment["block"], deployment["payer"]) == (
        saved.contract,
        saved.block,
        operator.address,
    )
    assert int(rpc_call(operator.url, "eth_getTransactionReceipt", saved.transaction)["blockNumber"], 16) == saved.block
    assert int(deployment["cost_wei"]) == ETHER - int(
        rpc_call(operator.url, "eth_getBalance", operator.address, "latest"), 16
    )
    assert "gas at" in output.err

    assert operator.show("--json") == 0
    info = json.loads(capsys.readouterr().out)
    assert (info["contract"], info["is_ours"], info["version"]) == (saved.contract, True, "1")
    assert (info["exit_delay_s"], info["balance_wei"], info["contract_wei"]) == (3600, "0", "0")
    assert info["payer"] == info["deployed_by"] == operator.address
    assert operator.show() == 0
    stdout = capsys.readouterr().out
    assert "exit delay         3,600 s" in stdout
    lines = [tuple(line.split("  ", 1)) for line in stdout.splitlines()]
    output = {label: value.strip() for label, value in lines}
    assert len(output) == len(lines) == len(info)
    assert (output["contract"], output["held"], output["balance"]) == (saved.contract, "0wei", "0wei")


def test_second_deployment_from_same_directory_is_rejected(
    operator: Operator, capsys: pytest.CaptureFixture[str]
) -> None:
    assert operator.deploy("--yes") == 0
    nonce = rpc_call(operator.url, "eth_getTransactionCount", operator.address, "latest")
    assert operator.deploy("--yes") == 2
    assert "was already deployed from this data directory" in capsys.readouterr().err
    assert rpc_call(operator.url, "eth_getTransactionCount", operator.address, "latest") == nonce


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (("--yes", "--chain-id", "1"), "is on chain 31337, not 1"),
        ((), "without a terminal"),
        (("--yes", "--exit-delay", "30s"), "between 1 minute and 30 days"),
        (("--yes", "--max-fee", "0.000000001"), "more than --max-fee"),
    ],
)
def test_failed_precondition_sends_nothing(
    operator: Operator, options: tuple[str, ...], message: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert operator.deploy(*options) == 2
    assert message in capsys.readouterr().err
    assert rpc_call(operator.url, "eth_getTransactionCount", operator.address, "pending") == "0x0"
    assert find_directory(operator.data).contract() is None


def test_unfunded_payer_gets_funding_hint(operator: Operator, capsys: pytest.CaptureFixture[str]) -> None:
    rpc_call(operator.url, "hardhat_setBalance", operator.address, hex(10**12))
    assert operator.deploy("--yes") == 2
    assert f"send ether to {operator.address}" in capsys.readouterr().err


def test_key_in_use_by_root_cannot_deploy(operator: Operator, capsys: pytest.CaptureFixture[str]) -> None:
    world = World(operator.data / "ledger.sqlite")
    world.apply(
        ClaimSender(
            address=operator.address,
            holder="root",
            chain_id=31337,
            contract=operator.address,
            nonce=0,
            anchor_number=0,
            anchor_hash="0x00",
            balance_wei=0,
        )
    )
    world.close()
    assert operator.deploy("--yes") == 2
    assert "would stop the root's payments" in capsys.readouterr().err


def test_foreign_contract_code_is_detected(operator: Operator, capsys: pytest.CaptureFixture[str]) -> None:
    chain = open_chain(operator.url, chain_id=None)
    changed = bytearray(deploy_data(exit_delay_s=3600))
    changed[-60] ^= 1  # changes only the metadata, so the code still runs
    sender = chain.eth.accounts[0]
    sent = chain.eth.send_transaction({"from": sender, "data": bytes(changed)})
    address = chain.eth.wait_for_transaction_receipt(sent)["contractAddress"]
    assert operator.show("--contract", str(address)) == 2
    assert "does not match this program's contract" in capsys.readouterr().err


def test_unreachable_node_is_named_in_error(operator: Operator, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["contract", "show", "--rpc", "http://127.0.0.1:9", "--data", str(operator.data),
                "--contract", operator.address]) == 3  # fmt: skip
    assert "127.0.0.1:9" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("rpc", "host", "public", "advertised"),
    [
        ("http://127.0.0.1:8545", "127.0.0.1", None, "http://127.0.0.1:8545"),
        ("http://127.0.0.1:8545/v3/secret", "127.0.0.1", None, None),
        ("http://127.0.0.1:8545", "10.0.0.1", None, None),
        ("https://node.example", "127.0.0.1", None, None),
        ("https://node.example/v3/secret", "10.0.0.1", "https://open.example", "https://open.example"),
    ],
)
def test_rpc_url_is_advertised_only_if_not_secret(
    rpc: str, host: str, public: str | None, advertised: str | None
) -> None:
    assert RootSettings(rpc=rpc, bind=Bind(host=host, port=1), public_rpc=public).advertised_rpc == advertised


def test_reset_needs_a_lost_contract_and_keeps_the_previous_wallet(
    operator: Operator, capsys: pytest.CaptureFixture[str]
) -> None:
    wallet = (operator.data / "wallet.json").read_bytes()
    snapshot = rpc_call(operator.url, "evm_snapshot")
    assert operator.deploy("--yes") == 0
    assert operator.reset() == 2
    assert "is still on this chain" in capsys.readouterr().err

    rpc_call(operator.url, "evm_revert", snapshot)
    assert operator.deploy("--yes") == 2
    assert "and run: swarm-root contract reset --rpc URL\n" in capsys.readouterr().err
    assert operator.reset() == 0
    assert operator.show() == 0
    assert [file.read_bytes() for file in operator.data.glob("before-reset-*/wallet.json")] == [wallet]


@pytest.mark.slow
def test_reset_is_refused_while_another_root_uses_the_ledger(
    operator: Operator, postgres_database: str, capsys: pytest.CaptureFixture[str]
) -> None:
    snapshot = rpc_call(operator.url, "evm_snapshot")
    assert operator.deploy("--yes") == 0
    rpc_call(operator.url, "evm_revert", snapshot)
    other = RootInfo(id="other", key_id="", network_id="", url="http://other.example", peer_id="", stores=())
    with existing_ledger(RootSettings(data=operator.data, ledger=postgres_database)) as (engine, _):
        register(engine, other)
        assert operator.reset("--ledger", postgres_database) == 2
        assert "stop all roots first" in capsys.readouterr().err
        with engine.begin() as connection:
            unregister(connection, other.id)
    assert operator.reset("--ledger", postgres_database) == 0


@pytest.mark.parametrize("is_in_ledger", [False, True])
def test_root_of_a_real_chain_is_not_reset(
    operator: Operator, is_in_ledger: bool, capsys: pytest.CaptureFixture[str]
) -> None:
    directory = find_directory(operator.data)
    wallet = directory.wallet.read_bytes()
    real: Any = {"chain_id": 1, "contract": "0x" + "1" * 40}
    if is_in_ledger:
        claim = ClaimSender(
            address=operator.address, holder="root", nonce=0, anchor_number=0, anchor_hash="", balance_wei=0, **real
        )
        apply(RootSettings(data=operator.data), claim)
    else:
        directory.save_contract(ContractFile(block=1, payer=operator.address, exit_delay_s=60, transaction="", **real))
    assert operator.deploy("--yes") == 2
    assert "contract reset" not in capsys.readouterr().err
    assert operator.reset() == 2
    assert "may hold real funds" in capsys.readouterr().err
    assert directory.wallet.read_bytes() == wallet


def test_contract_is_deployed_on_a_proof_of_authority_chain(operator: Operator) -> None:
    def forward(request: ReceivedRequest) -> bytes:
        response = node.post(operator.url, json=json.loads(request.body)).json()
        if isinstance(block := response.get("result"), dict) and "extraData" in block:
            block["extraData"] = "0x" + "00" * 97
        return reply(json.dumps(response).encode(), 200, {"Connection": "close"})

    with httpx.Client(timeout=TEST_TIMEOUT_S) as node, open_site({"/": forward}) as proxy:
        proxied = attrs.evolve(operator, url=proxy.url)
        assert proxied.deploy("--yes") == 0
        assert proxied.show() == 0


def test_deploy_without_a_data_directory_suggests_a_wallet(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    with open_site({}) as site:
        assert run(["contract", "deploy", "--rpc", site.url, "--data", str(tmp_path / "root")]) == 2
    assert "swarm-root wallet new" in capsys.readouterr().err


@pytest.mark.parametrize(("status", "problem"), [(404, "HTTP 404"), (200, "invalid JSON")])
def test_web_server_is_not_an_ethereum_node(status: int, problem: str) -> None:
    with open_site({"/": reply(b"<html>", status)}) as site, pytest.raises(UnreachableError, match=problem) as caught:
        open_chain(site.url, chain_id=None)
    assert "--rpc" in str(caught.value.hint)
