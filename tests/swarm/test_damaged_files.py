"""Tests that a damaged file produces an error with its name instead of a traceback."""

from __future__ import annotations

import contextlib
import shutil
import sqlite3
from pathlib import Path
from typing import Any

import msgspec
import pytest
import trio

from rendezvous.directory import ContractFile, open_directory
from swarm.cli.worker.program import main
from swarm.errors import ConfigurationError, StoreFull
from swarm.protocol.identity import open_identity
from swarm.system.files.atomic import write_private
from swarm.worker.api.credentials import MEMBERSHIP_FILE, Membership, read_membership, save_membership
from swarm.worker.outbox.journal import open_journal
from swarm.worker.payments.voucher_store import VOUCHERS_FILE, open_voucher_store, read_voucher_store
from tests.swarm.worker.payments.test_voucher_checks import (
    ACCOUNT,
    OTHER,
    PAYER,
    TASKS,
    signed_voucher,
    verified_voucher,
)

CONTRACT = ContractFile(
    chain_id=31337, contract=OTHER, block=7, payer=PAYER, exit_delay_s=60, transaction="0x" + "11" * 32
)


async def _create_voucher_store(path: Path) -> None:
    async with open_voucher_store(path, clock=lambda: 1_000.0) as store:
        await store.note_account(ACCOUNT, rpc=None)
        await store.save_voucher(verified_voucher(signed_voucher(0, 2)), tasks=())


@pytest.mark.parametrize(
    ("column", "value"),
    [
        ("cumulative_wei", "many"),
        ("cumulative_wei", "-5"),
        ("cumulative_wei", "9" * 5_000),
        ("cumulative_wei", "٣"),
        ("tasks_root", 2_000_000_000),
        ("tasks_root", b"short"),
        ("signature", "text"),
        ("signature", b""),
        ("tasks", "many"),
        ("payer", b"\xff"),
        ("chain_id", "main"),
    ],
)
async def test_invalid_voucher_error_names_the_file(tmp_path: Path, column: str, value: Any) -> None:
    path = tmp_path / VOUCHERS_FILE
    await _create_voucher_store(path)
    with contextlib.closing(sqlite3.connect(path)) as file, file:
        file.execute(f"UPDATE vouchers SET {column} = ?", (value,))  # noqa: S608  # a name from above
    with pytest.raises(ConfigurationError, match=VOUCHERS_FILE):
        read_voucher_store(path)
    with pytest.raises(ConfigurationError, match=VOUCHERS_FILE):
        async with open_voucher_store(path, clock=lambda: 1_000.0) as store:
            store.last_voucher(ACCOUNT.escrow, ACCOUNT.payer, ACCOUNT.payee)


async def test_invalid_expectation_or_account_error_names_the_file(tmp_path: Path) -> None:
    path = tmp_path / VOUCHERS_FILE
    await _create_voucher_store(path)
    with contextlib.closing(sqlite3.connect(path)) as file, file:
        file.execute("INSERT INTO expected VALUES (?, 1, 'cid', 'much', 1000)", (TASKS[0].task,))
        file.execute("UPDATE accounts SET rpc = ?", (b"\xff",))
    with pytest.raises(ConfigurationError, match=VOUCHERS_FILE):
        async with open_voucher_store(path, clock=lambda: 1_000.0):
            pass
    with pytest.raises(ConfigurationError, match=VOUCHERS_FILE):
        read_voucher_store(path)


def test_empty_voucher_store_is_valid_but_truncated_one_is_not(tmp_path: Path) -> None:
    path = tmp_path / VOUCHERS_FILE
    path.write_bytes(b"")
    assert read_voucher_store(path) == []
    trio.run(_create_voucher_store, path)
    content = path.read_bytes()
    for size in (100, 5_000, len(content) - 100):
        path.write_bytes(content[:size])
        for sidecar in tmp_path.glob(f"{VOUCHERS_FILE}-*"):
            sidecar.unlink()
        with pytest.raises(ConfigurationError, match=VOUCHERS_FILE):
            read_voucher_store(path)


async def test_voucher_store_damaged_while_open_raises_store_full(tmp_path: Path) -> None:
    path = tmp_path / VOUCHERS_FILE
    async with open_voucher_store(path, clock=lambda: 1_000.0) as store:
        store._connection.execute("PRAGMA wal_checkpoint(TRUNCATE)")
        with path.open("r+b") as file:
            file.seek(100)
            file.write(b"\xff" * (path.stat().st_size - 100))
        store._connection.execute("PRAGMA shrink_memory")
        with contextlib.closing(sqlite3.connect(path)) as other, contextlib.suppress(sqlite3.DatabaseError):
            other.execute("PRAGMA journal_mode=DELETE")
        with pytest.raises(StoreFull, match=VOUCHERS_FILE) as excinfo:
            await store.save_voucher(verified_voucher(signed_voucher(0, 2)), tasks=())
        assert "no space" not in str(excinfo.value)


def test_payment_commands_report_invalid_voucher_store(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    with open_identity(tmp_path / "worker"):
        pass
    (tmp_path / "worker" / VOUCHERS_FILE).write_bytes(b"\0" * 5_000)
    for command in ("wallet", "redeem", "release"):
        assert main([command, "--data", str(tmp_path / "worker")]) == 2
        assert VOUCHERS_FILE in capsys.readouterr().err


@pytest.mark.parametrize(("column", "value"), [("state", "odd"), ("report", 5), ("size_bytes", "big")])
async def test_invalid_journal_record_is_reported(tmp_path: Path, column: str, value: Any) -> None:
    path = tmp_path / "journal.db"
    async with open_journal(path, clock=lambda: 1_000.0):
        pass
    with contextlib.closing(sqlite3.connect(path)) as file, file:
        file.execute("INSERT INTO outcomes VALUES ('t', 1, 'kept', NULL, NULL, 0, 1.0, 1, 1000.0)")
        file.execute(f"UPDATE outcomes SET {column} = ?", (value,))  # noqa: S608  # a name from above
    with pytest.raises(ConfigurationError, match="journal"):
        async with open_journal(path, clock=lambda: 1_000.0):
            pass


@pytest.mark.parametrize(
    "body",
    [
        b"",
        b"{",
        b"\xff\xfe",
        b'{"contract": "\xff"}',
        b"[" * 100_000,
        msgspec.json.encode(CONTRACT)[:-20],
        msgspec.json.encode(msgspec.structs.replace(CONTRACT, contract="nowhere")),
        msgspec.json.encode(msgspec.structs.replace(CONTRACT, block=-1)),
        msgspec.json.encode(msgspec.structs.replace(CONTRACT, chain_id=2**63)),
    ],
    ids=lambda body: repr(body[-12:]),
)
def test_damaged_contract_file_is_reported(tmp_path: Path, body: bytes) -> None:
    with open_directory(tmp_path / "root") as directory:
        directory.save_contract(CONTRACT)
        assert directory.contract() == CONTRACT
        write_private(directory.contract_file, body)
        with pytest.raises(ConfigurationError, match=r"contract\.json"):
            directory.contract()


@pytest.mark.parametrize("body", [b"", b"\n", b"\xff\xff", b"a\0b", b"two words\nand more"], ids=repr)
def test_damaged_operator_key_is_reported(tmp_path: Path, body: bytes) -> None:
    with open_directory(tmp_path / "root") as directory:
        directory.save_operator_key("good")
        assert directory.operator_key() == "good"
        write_private(directory.operator_key_file, body)
        with pytest.raises(ConfigurationError, match=r"operator\.key"):
            directory.operator_key()


@pytest.mark.parametrize(
    "body",
    [
        b"",
        b"{",
        b"[" * 5_000,
        b'{"key_id": "k", "network_id": "n", "api_key": ""}',
        b'{"key_id": "k", "network_id": "n", "api_key": "a\\nb"}',
        b'{"key_id": "k", "network_id": "n", "api_key": "a\\u0000"}',
        b'{"key_id": "k", "network_id": "n", "api_key": "' + b"a" * 1_000_000 + b'"}',
    ],
    ids=lambda body: repr(body[-12:]),
)
def test_damaged_membership_is_ignored(tmp_path: Path, body: bytes) -> None:
    save_membership(tmp_path, Membership(key_id="k", network_id="n", api_key="swk_good"))
    membership = read_membership(tmp_path)
    assert membership is not None
    assert membership.api_key == "swk_good"
    write_private(tmp_path / MEMBERSHIP_FILE, body)
    assert read_membership(tmp_path) is None


def test_unreadable_membership_is_reported(tmp_path: Path) -> None:
    (tmp_path / MEMBERSHIP_FILE).mkdir()
    with pytest.raises(ConfigurationError, match=MEMBERSHIP_FILE):
        read_membership(tmp_path)


def test_directory_copied_without_lock_keeps_its_identity(tmp_path: Path) -> None:
    with open_directory(tmp_path / "root") as root:
        pass
    shutil.copytree(tmp_path / "root", tmp_path / "copy", ignore=shutil.ignore_patterns("lock"))

    with open_directory(tmp_path / "copy") as copy:
        assert (copy.seed, copy.swarm) == (root.seed, root.swarm)
