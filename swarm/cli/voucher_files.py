"""Vouchers of several workers at once: of their data directories, and of what ``swarm-worker redeem --show`` printed.

A voucher pays its worker alone, so it may go through any hands. One that was changed on the way is refused here, where
its file can be named: the contract would refuse all that are sent along with it.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Annotated, Final

import click
import msgspec

from swarm.errors import ConfigurationError, MalformedInput
from swarm.eth.calldata import redeem_data
from swarm.eth.vouchers import Escrow, Voucher, voucher_signer
from swarm.wire import AddressText, WeiText
from swarm.worker.payments.voucher_checks import KeptVoucher
from swarm.worker.payments.voucher_store import VOUCHERS_FILE, NotedAccount, NotedVoucher, read_book

__all__ = ["last_vouchers", "print_vouchers", "read_vouchers"]

#: As a file's name: standard input.
PIPE: Final = Path("-")

Word = Annotated[str, msgspec.Meta(pattern=r"^0x[0-9a-f]{64}$(?!\n)")]


class ShownVoucher(msgspec.Struct, frozen=True, kw_only=True):
    """A voucher as it is printed, and ``call``: the contract's function with it, for any wallet to send."""

    chain_id: int
    contract: AddressText
    requester: AddressText
    worker: AddressText
    cumulative_wei: WeiText
    tasks_root: Word
    r: Word
    vs: Word
    call: str = ""


def print_vouchers(vouchers: Iterable[NotedVoucher]) -> None:
    """Print vouchers as JSON."""
    shown = [_shown(noted.kept) for noted in vouchers]
    click.echo(msgspec.json.format(msgspec.json.encode(shown), indent=2).decode())


def _shown(kept: KeptVoucher) -> ShownVoucher:
    return ShownVoucher(
        chain_id=kept.escrow.chain_id,
        contract=kept.escrow.address,
        requester=kept.voucher.requester,
        worker=kept.voucher.worker,
        cumulative_wei=str(kept.cumulative_wei),
        tasks_root="0x" + kept.voucher.tasks_root.hex(),
        r="0x" + kept.signature[:32].hex(),
        vs="0x" + kept.signature[32:].hex(),
        call="0x" + redeem_data(kept.voucher, kept.signature).hex(),
    )


def read_vouchers(source: Path) -> list[tuple[NotedAccount, NotedVoucher]]:
    """The vouchers of a worker's data directory, or of a file of printed ones; ``-`` is standard input.

    Raises:
        ConfigurationError: it can't be read, or one makes no sense.
    """
    if source.is_dir():
        return [(account, noted) for account, noted in read_book(source / VOUCHERS_FILE) if noted is not None]
    return [_noted(shown, source) for shown in _parse(source)]


def _parse(source: Path) -> list[ShownVoucher]:
    try:
        body = sys.stdin.buffer.read() if source == PIPE else source.read_bytes()
        return msgspec.json.decode(body, type=list[ShownVoucher])
    except OSError as fault:
        raise ConfigurationError(f"{source} can't be read: {fault.strerror}") from fault
    except (msgspec.DecodeError, UnicodeDecodeError) as fault:
        raise ConfigurationError(
            f"{source} holds no vouchers: {fault}",
            hint="name a worker's data directory, or a file of what swarm-worker redeem --show prints",
        ) from fault


def _noted(shown: ShownVoucher, source: Path) -> tuple[NotedAccount, NotedVoucher]:
    escrow = Escrow(chain_id=shown.chain_id, address=shown.contract)
    voucher = Voucher(
        requester=shown.requester,
        worker=shown.worker,
        cumulative_wei=int(shown.cumulative_wei),
        tasks_root=bytes.fromhex(shown.tasks_root[2:]),
    )
    signature = bytes.fromhex(shown.r[2:] + shown.vs[2:])
    try:
        signer = voucher_signer(escrow, voucher, signature)
    except MalformedInput as fault:
        raise ConfigurationError(f"{source} holds a voucher that makes no sense: {fault}") from fault
    if signer != voucher.requester:
        raise ConfigurationError(
            f"the voucher of {voucher.worker} in {source} isn't signed by its payer", hint="have it printed again"
        )
    kept = KeptVoucher(escrow=escrow, voucher=voucher, signature=signature, tasks=0)  # how many tasks isn't printed
    account = NotedAccount(escrow=escrow, payer=voucher.requester, payee=voucher.worker, rpc=None)
    return account, NotedVoucher(kept=kept)


def last_vouchers(vouchers: Iterable[NotedVoucher]) -> dict[Escrow, list[KeptVoucher]]:
    """By contract the last voucher of each channel, which is worth all before it."""
    last = {each.channel: each.kept for each in sorted(vouchers, key=lambda each: each.kept.cumulative_wei)}
    found: dict[Escrow, list[KeptVoucher]] = {}
    for kept in last.values():
        found.setdefault(kept.escrow, []).append(kept)
    return found
