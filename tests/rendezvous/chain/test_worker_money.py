"""Tests for ``swarm-worker wallet``, ``redeem``, ``release`` and ``withdraw`` on a real node, without a root."""

from __future__ import annotations

import asyncio
import json
import re
import secrets
from pathlib import Path

import attrs
import pytest
import trio
from eth_account import Account as EthAccount
from structlog.testing import capture_logs

from harness.patience import TEST_TIMEOUT_S
from harness.services.hardhat import ETHER, Chain, Hardhat, fresh_chain
from rendezvous.chain import escrow
from rendezvous.chain.rpc import open_rpc
from swarm.cli.worker.program import main
from swarm.errors import ConfigurationError
from swarm.eth.chain_reader import open_chain_reader
from swarm.eth.vouchers import EMPTY_TASKS_ROOT, Escrow, Voucher, sign_voucher
from swarm.protocol.identity import open_identity, read_eth_key
from swarm.worker.payments.channel_watch import check_channel, pause_s
from swarm.worker.payments.credit_watch import read_rejected, watch_credit
from swarm.worker.payments.voucher_checks import Account, VerifiedVoucher
from swarm.worker.payments.voucher_store import VOUCHERS_FILE, open_voucher_store, read_voucher_store
from tests.rendezvous.chain.test_channels import send

LOCKED = 10**16


@attrs.frozen
class PaidWorker:
    """A worker's data directory, with the chain and the payer's key."""

    data: Path
    address: str
    url: str
    chain: Chain

    def run(self, command: str, *options: str) -> int:
        return main([command, "--data", str(self.data), *options])

    def store_voucher(self, cumulative_wei: int, *, key: bytes | None = None, rpc: str | None = None) -> None:
        """Store a voucher as if it had arrived in a poll response."""
        deployment = Escrow(chain_id=31337, address=self.chain.contract)
        payer = self.chain.signer.address
        voucher = Voucher(
            requester=payer, worker=self.address, cumulative_wei=cumulative_wei, tasks_root=EMPTY_TASKS_ROOT
        )
        verified = VerifiedVoucher(
            escrow=deployment,
            voucher=voucher,
            signature=sign_voucher(deployment, voucher, key or self.chain.key),
            tasks=3,
        )

        async def write() -> None:
            async with open_voucher_store(self.data / VOUCHERS_FILE, clock=lambda: 1_000.0) as store:
                await store.note_account(Account(escrow=deployment, payer=payer, payee=self.address), rpc=rpc)
                await store.save_voucher(verified, tasks=())

        trio.run(write)

    def ether(self, address: str) -> int:
        async def query() -> int:
            async with open_rpc(self.url) as rpc:
                return int(await rpc.call("eth_getBalance", address, "latest"), 16)

        return asyncio.run(query())

    def reject_ether(self, address: str, *, rejects: bool = True) -> None:
        """Give an address code that reverts, or remove it."""
        with open_chain_reader(self.url) as node:
            node.call("hardhat_setCode", address, "0x60006000fd" if rejects else "0x")

    def give(self, address: str, wei: int) -> None:
        async def call() -> None:
            async with open_rpc(self.url) as rpc:
                await rpc.call("hardhat_setBalance", address, hex(wei))

        asyncio.run(call())


@pytest.fixture
def alice(hardhat: Hardhat, tmp_path: Path) -> PaidWorker:
    data = tmp_path / "worker"
    with open_identity(data) as identity:
        address = identity.address

    async def fund() -> Chain:
        async with open_rpc(hardhat.url) as rpc:
            chain = await fresh_chain(rpc)
            signed = chain.signer.sign_transaction(
                {
                    "type": 2,
                    "chainId": 31337,
                    "nonce": 0,
                    "to": chain.contract,
                    "data": "0x" + escrow.call("fund", [(address, LOCKED)]).hex(),
                    "value": LOCKED,
                    "gas": 300_000,
                    "maxFeePerGas": 100 * 10**9,
                    "maxPriorityFeePerGas": 10**9,
                }
            )
            await rpc.call("eth_sendRawTransaction", "0x" + signed.raw.hex())
            return chain

    return PaidWorker(data, address, hardhat.url, asyncio.run(fund()))


def test_redeem_uses_node_from_swarm_settings(alice: PaidWorker, capsys: pytest.CaptureFixture[str]) -> None:
    alice.store_voucher(6 * 10**15, rpc=alice.url)
    alice.give(alice.address, ETHER)
    assert alice.run("redeem", "--yes") == 0
    output = capsys.readouterr()
    assert "the node that the swarm's settings name" in output.err
    assert f"redeemed 0.006eth for {alice.address}" in output.out
    assert ETHER < alice.ether(alice.address) < ETHER + 6 * 10**15

    assert alice.run("redeem", "--yes") == 0
    assert "already paid in full" in capsys.readouterr().out
    alice.store_voucher(5 * 10**15)  # an older voucher, stored without a node URL
    assert alice.run("redeem", "--yes") == 2
    assert "pass any node on the chain with --rpc" in capsys.readouterr().err


def test_separate_key_can_pay_gas(alice: PaidWorker, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    alice.store_voucher(6 * 10**15)
    key = secrets.token_bytes(32)
    key_file = tmp_path / "gas.key"
    key_file.write_text(key.hex() + "\n")
    key_file.chmod(0o600)
    options = ("--rpc", alice.url, "--key-file", str(key_file), "--yes")
    assert alice.run("redeem", *options) == 2
    assert "gas may cost" in capsys.readouterr().err
    alice.give(EthAccount.from_key(key).address, ETHER)
    assert alice.run("redeem", *options) == 0
    output = capsys.readouterr()
    assert "your --rpc" in output.err
    assert alice.ether(alice.address) == 6 * 10**15
    assert key.hex() not in output.out + output.err


def test_redemption_is_limited_by_collateral(alice: PaidWorker, capsys: pytest.CaptureFixture[str]) -> None:
    alice.store_voucher(LOCKED + 5)
    alice.give(alice.address, ETHER)
    assert alice.run("redeem", "--rpc", alice.url, "--yes") == 0
    assert "redeemed 0.01eth" in capsys.readouterr().out
    assert alice.run("redeem", "--rpc", alice.url, "--yes") == 0
    assert "5wei is owed, but no funds are locked" in capsys.readouterr().out


def test_forged_voucher_costs_no_gas(alice: PaidWorker, capsys: pytest.CaptureFixture[str]) -> None:
    alice.store_voucher(10**15, key=secrets.token_bytes(32))
    alice.give(alice.address, ETHER)
    assert alice.run("redeem", "--rpc", alice.url, "--yes") == 2
    assert "is not signed by its payer" in capsys.readouterr().err
    assert alice.ether(alice.address) == ETHER


def test_redeem_requires_confirmation(alice: PaidWorker, capsys: pytest.CaptureFixture[str]) -> None:
    alice.store_voucher(10**15)
    alice.give(alice.address, ETHER)
    assert alice.run("redeem", "--rpc", alice.url) == 2
    assert "cannot ask for confirmation" in capsys.readouterr().err
    assert alice.ether(alice.address) == ETHER


def test_unprofitable_redemption_works_with_hinted_options(
    alice: PaidWorker, capsys: pytest.CaptureFixture[str]
) -> None:
    alice.store_voucher(1_000)
    alice.give(alice.address, ETHER)
    redeem = ("redeem", "--rpc", alice.url)
    for options in ((), ("--yes",)):
        assert alice.run(*redeem, *options) == 2
        hint = capsys.readouterr().err.splitlines()[-1]
        assert "nothing was sent" in hint
    assert alice.run(*redeem, "--yes", "--max-gas-cost", "1gwei") == 2
    assert "more than --max-gas-cost 1gwei" in capsys.readouterr().err
    assert alice.run(*redeem, "--yes", "--max-gas-cost", "1") == 2
    assert "has no unit" in capsys.readouterr().err
    assert alice.ether(alice.address) == ETHER

    suggestion = re.search(r"--yes --max-gas-cost \S+", hint)
    assert suggestion is not None
    assert alice.run(*redeem, *suggestion.group().split()) == 0
    assert f"redeemed 1000wei for {alice.address}" in capsys.readouterr().out


def test_exported_voucher_can_be_relayed(alice: PaidWorker, capsys: pytest.CaptureFixture[str]) -> None:
    alice.store_voucher(6 * 10**15)
    assert alice.run("redeem", "--show") == 0
    (output,) = json.loads(capsys.readouterr().out)
    assert (output["worker"], output["cumulative_wei"]) == (alice.address, str(6 * 10**15))

    async def relay() -> None:
        async with open_rpc(alice.url) as rpc:
            await send(rpc, secrets.token_bytes(32), output["contract"], bytes.fromhex(output["call"][2:]))

    asyncio.run(relay())
    assert alice.ether(alice.address) == 6 * 10**15


def another_worker(alice: PaidWorker, data: Path, cumulative_wei: int) -> PaidWorker:
    """Create a second worker of the same root, with a channel and a voucher."""
    with open_identity(data) as identity:
        other = attrs.evolve(alice, data=data, address=identity.address)
    as_payer(alice, escrow.call("fund", [(other.address, LOCKED)]), value_wei=LOCKED)
    other.store_voucher(cumulative_wei)
    return other


def test_local_and_exported_vouchers_are_redeemed_in_one_transaction(
    alice: PaidWorker, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    alice.store_voucher(6 * 10**15)
    bob = another_worker(alice, tmp_path / "bob", 10**15)
    carol = another_worker(alice, tmp_path / "carol", 2 * 10**15)
    assert carol.run("redeem", "--show") == 0
    printed = tmp_path / "carol.json"
    printed.write_text(capsys.readouterr().out)
    key = secrets.token_bytes(32)
    key_file = tmp_path / "gas.key"
    key_file.write_text(key.hex())
    key_file.chmod(0o600)
    alice.give(EthAccount.from_key(key).address, ETHER)
    idle = tmp_path / "idle"
    idle.mkdir()
    workers = [str(alice.data), str(bob.data), str(idle), str(printed)]
    without_key = ["--data", str(tmp_path / "nobody"), "--rpc", alice.url, "--yes"]
    assert main(["redeem", *workers, *without_key]) == 2
    assert "pass --key-file" in capsys.readouterr().err
    options = ["--key-file", str(key_file), "--rpc", alice.url, "--yes"]
    assert main(["redeem", *workers, *options]) == 0
    output = capsys.readouterr()
    assert f"no vouchers in {idle}" in output.err
    assert "0.009eth in total" in output.err
    assert len(set(re.findall(r"redeemed \S+ for \S+: (0x\w+)", output.out))) == 1
    assert [alice.ether(who.address) for who in (alice, bob, carol)] == [6 * 10**15, 10**15, 2 * 10**15]

    assert main(["redeem", *workers, *options]) == 0
    assert capsys.readouterr().out.count("already paid in full") == 3


def test_tampered_voucher_file_is_rejected(
    alice: PaidWorker, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    alice.store_voucher(10**15)
    alice.give(alice.address, ETHER)
    assert alice.run("redeem", "--show") == 0
    exported = capsys.readouterr().out
    file = tmp_path / "vouchers.json"
    for text, message in [
        (exported.replace(str(10**15), str(10**16)), "is not signed by its payer"),
        (exported.replace(alice.address, "0x" + "z" * 40), "contains an invalid voucher"),
        (exported[:40], "is not a voucher file"),
        ("[]", "no vouchers in"),
    ]:
        file.write_text(text)
        assert alice.run("redeem", str(file), "--rpc", alice.url, "--yes") == 2
        output = capsys.readouterr().err
        assert message in output
        assert str(file) in output
    assert alice.run("redeem", str(tmp_path / "nowhere"), "--rpc", alice.url) == 2
    assert "No such file" in capsys.readouterr().err
    assert alice.ether(alice.address) == ETHER


def test_release_returns_unearned_collateral(alice: PaidWorker, capsys: pytest.CaptureFixture[str]) -> None:
    alice.store_voucher(6 * 10**15)
    alice.give(alice.address, ETHER)
    node = ("--rpc", alice.url, "--yes")
    assert alice.run("release", *node) == 2
    assert "0.006eth is earned but not yet redeemed" in capsys.readouterr().err
    assert alice.run("release", "--rpc", alice.url) == 2
    assert alice.run("redeem", *node) == 0
    assert alice.run("release", *node) == 0
    assert "released 0.004eth" in capsys.readouterr().out
    assert alice.run("release", *node) == 0
    assert "nothing is locked" in capsys.readouterr().out


def test_wallet_shows_channel_locked_earned_and_redeemed(alice: PaidWorker, capsys: pytest.CaptureFixture[str]) -> None:
    alice.store_voucher(6 * 10**15)
    alice.give(alice.address, ETHER)
    assert alice.run("redeem", "--rpc", alice.url, "--yes") == 0
    alice.store_voucher(8 * 10**15)
    capsys.readouterr()
    assert alice.run("wallet", "--rpc", alice.url, "--json") == 0
    output = json.loads(capsys.readouterr().out)
    assert (output["address"], output["node_is"]) == (alice.address, "your --rpc")
    (channel,) = output["channels"]
    assert channel["contract"] == alice.chain.contract
    assert channel["payer"] == alice.chain.signer.address
    assert channel["earned_wei"] == str(8 * 10**15)
    assert channel["redeemed_wei"] == str(6 * 10**15)
    assert channel["due_wei"] == str(2 * 10**15)
    assert channel["locked_wei"] == str(LOCKED - 6 * 10**15)
    assert alice.run("wallet", "--rpc", alice.url) == 0
    output = capsys.readouterr().out
    assert "vouchers  0.008 eth for 3 tasks" in output
    assert "due now" in output


def test_wallet_without_node_shows_stored_vouchers(alice: PaidWorker, capsys: pytest.CaptureFixture[str]) -> None:
    alice.store_voucher(6 * 10**15)
    assert alice.run("wallet") == 0
    output = capsys.readouterr()
    assert "vouchers  0.006 eth" in output.out
    assert output.out.split()[:2] == ["earned", "unknown:"]  # there is no root to report per-task rewards
    assert "pass an Ethereum node with --rpc" in output.err


def test_unreachable_node_is_reported(alice: PaidWorker, capsys: pytest.CaptureFixture[str]) -> None:
    alice.store_voucher(6 * 10**15)
    assert alice.run("wallet", "--rpc", "http://127.0.0.1:9") == 3
    assert "127.0.0.1:9" in capsys.readouterr().err


def latest_voucher(alice: PaidWorker) -> tuple[Account, VerifiedVoucher]:
    ((account, stored),) = read_voucher_store(alice.data / VOUCHERS_FILE)
    assert stored is not None
    return Account(escrow=account.escrow, payer=account.payer, payee=account.payee), stored.verified


def as_payer(alice: PaidWorker, data: bytes, *, value_wei: int = 0) -> None:
    async def call() -> None:
        async with open_rpc(alice.url) as rpc:
            await send(rpc, alice.chain.key, alice.chain.contract, data, value_wei=value_wei)

    asyncio.run(call())


def test_exit_triggers_automatic_redemption(alice: PaidWorker) -> None:
    alice.store_voucher(6 * 10**15)
    alice.give(alice.address, ETHER)
    account, last = latest_voucher(alice)
    key = read_eth_key(alice.data)
    before_exit = check_channel(alice.url, account, last, key)
    assert (before_exit.redeemed, before_exit.covers(last), before_exit.channel.settled_wei) == (None, True, 0)
    assert pause_s(before_exit) == 900.0  # four times within the exit delay

    as_payer(alice, escrow.call("startExit", [alice.address]))
    during_exit = check_channel(alice.url, account, last, key)
    assert during_exit.redeemed is not None
    assert during_exit.channel.settled_wei == 6 * 10**15
    assert during_exit.covers(last)  # nothing is left to lose
    again = check_channel(alice.url, account, last, key)
    assert again.redeemed is None


def test_worker_without_ether_gets_key_file_hint(alice: PaidWorker) -> None:
    alice.store_voucher(6 * 10**15)
    alice.give(alice.address, 0)
    account, last = latest_voucher(alice)
    as_payer(alice, escrow.call("startExit", [alice.address]))
    with pytest.raises(ConfigurationError, match="too little ether for gas") as exc_info:
        check_channel(alice.url, account, last, read_eth_key(alice.data))
    assert exc_info.value.hint is not None
    assert "--key-file" in exc_info.value.hint


def test_unredeemed_voucher_is_not_covered_during_an_exit(alice: PaidWorker) -> None:
    alice.store_voucher(6 * 10**15)
    account, last = latest_voucher(alice)
    status = check_channel(alice.url, account, last, read_eth_key(alice.data))
    assert not attrs.evolve(status, channel=attrs.evolve(status.channel, exit_at=1)).covers(last)


def test_voucher_above_collateral_is_not_covered(alice: PaidWorker) -> None:
    alice.store_voucher(LOCKED + 1)
    account, last = latest_voucher(alice)
    assert not check_channel(alice.url, account, last, read_eth_key(alice.data)).covers(last)


def test_withdraw_sends_the_workers_ether(alice: PaidWorker, capsys: pytest.CaptureFixture[str]) -> None:
    alice.store_voucher(1, rpc=alice.url)
    wallet, rejecting = EthAccount.create().address, EthAccount.create().address
    alice.reject_ether(rejecting)
    assert alice.run("withdraw", wallet, "--yes") == 0
    assert "has no ether" in capsys.readouterr().out
    alice.give(alice.address, ETHER)
    for address in (rejecting, wallet.lower(), alice.address, "0x" + "0" * 40):
        assert alice.run("withdraw", address, "--yes") == 2
    assert alice.run("withdraw", wallet) == 2  # not confirmed
    assert alice.ether(alice.address) == ETHER

    assert alice.run("withdraw", wallet, "--yes") == 0

    assert 0.999 * ETHER < alice.ether(wallet) < ETHER
    assert alice.run("withdraw", wallet, "--yes") == 2  # the reserve is not worth its gas


def test_rejected_reward_is_reported_and_can_be_collected(
    alice: PaidWorker, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """Bob's payout address is Alice's, which rejects ether for a while."""
    bob = attrs.evolve(alice, data=tmp_path / "bob")
    with open_identity(bob.data) as identity:
        bob.give(identity.address, ETHER)
    bob.store_voucher(6 * 10**15, rpc=alice.url)
    deployment = Escrow(chain_id=31337, address=alice.chain.contract)
    account = Account(escrow=deployment, payer=alice.chain.signer.address, payee=alice.address)
    assert read_rejected(alice.url, account) is None
    alice.reject_ether(alice.address)
    assert read_rejected(alice.url, account) == 0
    assert bob.run("redeem", "--yes") == 0

    async def watch() -> None:
        with trio.fail_after(TEST_TIMEOUT_S):
            await watch_credit(alice.url, account)

    with capture_logs() as logs:
        trio.run(watch)
    assert [(entry["event"], entry["credit"]) for entry in logs] == [("payout_rejected", "0.006 eth")]
    assert bob.run("wallet") == 0
    assert "swarm-worker withdraw --credit" in capsys.readouterr().out

    wallet = EthAccount.create().address
    assert bob.run("withdraw", wallet, "--credit", "--yes") == 2
    assert escrow.call("withdraw", wallet, 6 * 10**15).hex() in capsys.readouterr().err
    alice.reject_ether(alice.address, rejects=False)
    alice.give(alice.address, ETHER)
    key_file = tmp_path / "payout.key"
    key_file.touch(mode=0o600)
    key_file.write_text(read_eth_key(alice.data).hex())
    assert bob.run("withdraw", wallet, "--credit", "--key-file", str(key_file), "--yes") == 0
    assert alice.ether(wallet) == 6 * 10**15
    assert bob.run("withdraw", wallet, "--credit", "--yes") == 0
    assert "holds no credit" in capsys.readouterr().out


def test_missing_worker_directory_is_reported(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["wallet", "--data", str(tmp_path / "nothing")]) == 2
    assert "no worker key found in" in capsys.readouterr().err
    assert not (tmp_path / "nothing").exists()
