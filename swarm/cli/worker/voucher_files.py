"""Import and export of vouchers, so that those of several workers can be redeemed together.

A voucher can pay only its own worker, so it is safe to share. Signatures are checked on import, where the error can
name the file: in the contract, one altered voucher would revert the whole batch.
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
from swarm.worker.payments.voucher_checks import VerifiedVoucher
from swarm.worker.payments.voucher_store import VOUCHERS_FILE, StoredAccount, StoredVoucher, read_voucher_store

STDIN: Final = Path("-")

Word = Annotated[str, msgspec.Meta(pattern=r"^0x[0-9a-f]{64}$(?!\n)")]


class ExportedVoucher(msgspec.Struct, frozen=True, kw_only=True):
    """A voucher in its JSON form. ``call`` is the calldata that redeems it from any wallet."""

    chain_id: int
    contract: AddressText
    requester: AddressText
    worker: AddressText
    cumulative_wei: WeiText
    tasks_root: Word
    r: Word
    vs: Word
    call: str = ""


def print_vouchers(vouchers: Iterable[StoredVoucher]) -> None:
    """Print vouchers as JSON."""
    exported = [_export(stored.verified) for stored in vouchers]
    click.echo(msgspec.json.format(msgspec.json.encode(exported), indent=2).decode())


def _export(signed: VerifiedVoucher) -> ExportedVoucher:
    return ExportedVoucher(
        chain_id=signed.escrow.chain_id,
        contract=signed.escrow.address,
        requester=signed.voucher.requester,
        worker=signed.voucher.worker,
        cumulative_wei=str(signed.cumulative_wei),
        tasks_root="0x" + signed.voucher.tasks_root.hex(),
        r="0x" + signed.signature[:32].hex(),
        vs="0x" + signed.signature[32:].hex(),
        call="0x" + redeem_data(signed.voucher, signed.signature).hex(),
    )


def read_vouchers(source: Path) -> list[tuple[StoredAccount, StoredVoucher]]:
    """Read vouchers from a worker's data directory, an exported file, or stdin (``-``).

    Raises:
        ConfigurationError: The source is unreadable or contains an invalid voucher.
    """
    if source.is_dir():
        return [
            (account, stored) for account, stored in read_voucher_store(source / VOUCHERS_FILE) if stored is not None
        ]
    return [_import(exported, source) for exported in _parse(source)]


def _parse(source: Path) -> list[ExportedVoucher]:
    try:
        body = sys.stdin.buffer.read() if source == STDIN else source.read_bytes()
        return msgspec.json.decode(body, type=list[ExportedVoucher])
    except OSError as exc:
        raise ConfigurationError(f"cannot read {source}: {exc.strerror}") from exc
    except (msgspec.DecodeError, UnicodeDecodeError) as exc:
        raise ConfigurationError(
            f"{source} is not a voucher file: {exc}",
            hint="pass a worker's data directory, or the saved output of swarm-worker redeem --show",
        ) from exc


def _import(exported: ExportedVoucher, source: Path) -> tuple[StoredAccount, StoredVoucher]:
    escrow = Escrow(chain_id=exported.chain_id, address=exported.contract)
    voucher = Voucher(
        requester=exported.requester,
        worker=exported.worker,
        cumulative_wei=int(exported.cumulative_wei),
        tasks_root=bytes.fromhex(exported.tasks_root[2:]),
    )
    signature = bytes.fromhex(exported.r[2:] + exported.vs[2:])
    try:
        signer = voucher_signer(escrow, voucher, signature)
    except MalformedInput as exc:
        raise ConfigurationError(f"{source} contains an invalid voucher: {exc}") from exc
    if signer != voucher.requester:
        raise ConfigurationError(
            f"the voucher of {voucher.worker} in {source} is not signed by its payer", hint="export it again"
        )
    signed = VerifiedVoucher(
        escrow=escrow, voucher=voucher, signature=signature, tasks=0
    )  # exports omit the task count
    account = StoredAccount(escrow=escrow, payer=voucher.requester, payee=voucher.worker, rpc=None)
    return account, StoredVoucher(verified=signed)


def last_vouchers(vouchers: Iterable[StoredVoucher]) -> dict[Escrow, list[VerifiedVoucher]]:
    """Return each channel's latest voucher, grouped by contract. Amounts are cumulative, so it covers the others."""
    last = {
        entry.channel: entry.verified for entry in sorted(vouchers, key=lambda entry: entry.verified.cumulative_wei)
    }
    by_contract: dict[Escrow, list[VerifiedVoucher]] = {}
    for signed in last.values():
        by_contract.setdefault(signed.escrow, []).append(signed)
    return by_contract
