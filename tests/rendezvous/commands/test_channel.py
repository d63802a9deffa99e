"""Tests of ``swarm-root channel``."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import pytest
from eth_account import Account

from harness.ledger import ALICE, BOB, World, new_task
from harness.scene import command
from harness.terminal import COLUMNS, read_screen
from rendezvous.cli import run
from rendezvous.ledger.money.ops import ChannelSeen, IntentKind, SeeChannels
from rendezvous.ledger.money.reader import MoneyReader
from rendezvous.ledger.settings import LedgerSettings
from swarm.ipfs.cid import raw_cid
from swarm.model import Settle, Status

REWARD = 10**15
KEY = b"\x07" * 32
PAYER = Account.from_key(KEY).address


@pytest.fixture
def world(tmp_path: Path) -> Iterator[World]:
    data = tmp_path / "root"
    assert run(["init", "--data", str(data)]) == 0
    wallet = data / "wallet.json"
    wallet.write_text(json.dumps(Account.encrypt(KEY, "correct horse", iterations=2)))
    wallet.chmod(0o600)
    ledger = World(data / "ledger.sqlite", LedgerSettings(host_rate_per_s=0, payer=PAYER))
    for worker in (ALICE, BOB):
        ledger.submit(new_task(reward_wei=REWARD), settle=Settle.CHANNEL)
        (lease,) = ledger.claim(worker)
        assert ledger.complete(worker, lease, cid=raw_cid(b"result")) is Status.COMPLETED
    seen = ChannelSeen(payee=ALICE.address, locked_wei=5 * REWARD, settled_wei=REWARD)
    ledger.apply(SeeChannels(payer=PAYER, number=7, seen=(seen,)))
    yield ledger
    ledger.close()


def channel(world: World, *arguments: str) -> int:
    return run(["channel", *arguments, "--data", str(world.path.parent)])


def closing(world: World) -> list[str | None]:
    return [intent.payee for intent in MoneyReader(world.reader).intents(PAYER) if intent.kind is IntentKind.EXIT]


def test_list_shows_channel_balances(world: World, capsys: pytest.CaptureFixture[str]) -> None:
    capsys.readouterr()
    assert channel(world, "list") == 0
    output = capsys.readouterr().out
    assert f"{ALICE.address}\ttasks 1\tearned 0.001eth\tredeemed 0.001eth\tlocked 0.005eth" in output
    assert channel(world, "list", "--json") == 0
    rows = json.loads(capsys.readouterr().out)
    assert {row["worker"]: row["locked_wei"] for row in rows} == {ALICE.address: str(5 * REWARD), BOB.address: "0"}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("locked_wei", "locked", "lines_per_row"), [(5 * REWARD, "0.005", 1), (1, "0.000000000000000001", 2)]
)
def test_list_fits_a_terminal(world: World, locked_wei: int, locked: str, lines_per_row: int) -> None:
    seen = ChannelSeen(payee=ALICE.address, locked_wei=locked_wei, settled_wei=REWARD)
    world.apply(SeeChannels(payer=PAYER, number=8, seen=(seen,)))

    lines = read_screen([*command("swarm-root"), "channel", "list", "--data", str(world.path.parent)])

    assert max(map(len, lines)) <= COLUMNS
    assert len(lines) == 3 * lines_per_row
    assert f"{ALICE.address} 1 0.001 0.001 {locked}" in " ".join(" ".join(lines).split())


def test_close_is_idempotent_and_skips_empty_channels(world: World, capsys: pytest.CaptureFixture[str]) -> None:
    assert channel(world, "close", "--all") == 0
    assert "1 channel with 0.005eth will close after the exit delay" in capsys.readouterr().out
    assert channel(world, "close", ALICE.address) == 0
    assert closing(world) == [ALICE.address]


def test_closing_channel_is_not_closed_again(world: World, capsys: pytest.CaptureFixture[str]) -> None:
    seen = ChannelSeen(payee=ALICE.address, locked_wei=5 * REWARD, settled_wei=REWARD, exit_at=2_000_000)
    world.apply(SeeChannels(payer=PAYER, number=8, seen=(seen,)))
    assert channel(world, "close", "--all") == 0
    assert closing(world) == []
    assert channel(world, "list") == 0
    assert "closes after 1970-01-24" in capsys.readouterr().out
    finishing = [intent for intent in MoneyReader(world.reader).intents(PAYER) if intent.kind is IntentKind.CLOSE]
    assert [intent.not_before for intent in finishing] == [2_000_060.0]


@pytest.mark.parametrize(
    ("arguments", "words"), [((), "which channels"), (("0x" + "d" * 40,), "has no channel"), (("x", "--all"), "which")]
)
def test_close_rejects_invalid_selection(
    world: World, arguments: tuple[str, ...], words: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert channel(world, "close", *arguments) == 2
    assert words in capsys.readouterr().err
    assert closing(world) == []
