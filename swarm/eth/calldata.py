"""Calldata for the escrow contract's view functions and for the transactions that workers send.

These calls have simple layouts, so workers can encode them without importing an ABI library.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import starmap
from typing import Final

from swarm.eth.abi import WORD_BYTES, address_word, checksummed, keccak, uint_word, word
from swarm.eth.vouchers import SIGNATURE_BYTES, Voucher
from swarm.model import Address, Wei

_REDEEM: Final = "redeem((address,address,uint96,bytes32,bytes32,bytes32))"
_REDEEM_BATCH: Final = "redeemBatch((address,address,uint96,bytes32,bytes32,bytes32)[])"
_RELEASE: Final = "release(address)"
_WITHDRAW: Final = "withdraw(address,uint256)"


def selector(signature: str) -> bytes:
    """Return the four-byte selector of a function or error."""
    return keccak(signature.encode())[:4]


def redeem_data(voucher: Voucher, signature: bytes) -> bytes:
    """Encode a redemption with its 64-byte signature (r, vs). Anyone may send it, but only the payee is paid."""
    return selector(_REDEEM) + _voucher_words(voucher, signature)


def redeem_batch_data(vouchers: Sequence[tuple[Voucher, bytes]]) -> bytes:
    """Encode a batch redemption. A single voucher uses the cheaper ``redeem`` call."""
    if len(vouchers) == 1:
        return redeem_data(*vouchers[0])
    head = uint_word(WORD_BYTES, bits=256) + uint_word(len(vouchers), bits=256)
    return selector(_REDEEM_BATCH) + head + b"".join(starmap(_voucher_words, vouchers))


def _voucher_words(voucher: Voucher, signature: bytes) -> bytes:
    words = address_word(voucher.requester) + address_word(voucher.worker)
    words += uint_word(voucher.cumulative_wei, bits=96) + voucher.tasks_root
    if len(signature) != SIGNATURE_BYTES or len(words) != 4 * WORD_BYTES:
        raise ValueError("a voucher needs a 32-byte tasks root and a 64-byte signature")
    return words + signature


def release_data(payer: Address) -> bytes:
    """Encode the call with which a payee returns a payer's collateral."""
    return selector(_RELEASE) + address_word(payer)


def withdraw_data(to: Address, amount_wei: Wei) -> bytes:
    """Encode the call with which an account sends its free balance to an address."""
    return selector(_WITHDRAW) + address_word(to) + uint_word(amount_wei, bits=256)


def task_call(requester: Address, task: bytes) -> bytes:
    return _view_call("taskOf(address,bytes32)", requester) + word(task)


def channel_call(requester: Address, worker: Address) -> bytes:
    return _view_call("channelOf(address,address)", requester, worker)


def balance_call(account: Address) -> bytes:
    return _view_call("balanceOf(address)", account)


def exit_delay_call() -> bytes:
    return _view_call("EXIT_DELAY()")


def _view_call(signature: str, *addresses: Address) -> bytes:
    """Encode a read-only call. It moves no money, so the addresses need no checksum."""
    words = (address_word(checksummed(bytes.fromhex(address.removeprefix("0x")))) for address in addresses)
    return selector(signature) + b"".join(words)
