"""ABI encoding and decoding for the escrow contract.

The ABI comes from ``task_escrow.json``, which ``scripts/contract/export --check`` compares with ``contracts/``. This
module calls ``eth_abi`` directly because web3's wrapper is forty times slower.
"""

from __future__ import annotations

import base64
import enum
import functools
import json
from collections.abc import Mapping
from importlib import resources
from typing import Any, Final

import attrs

from swarm.errors import MalformedInput
from swarm.eth.abi import WORD_BYTES, keccak
from swarm.eth.vouchers import Channel
from swarm.model import Address, Cid, Wei

NO_ADDRESS: Final = "0x" + "00" * 20
_SELECTOR_BYTES: Final = 4


class TaskState(enum.IntEnum):
    """``ITaskEscrow.TaskState``."""

    NONE = 0
    OPEN = 1
    PAID = 2
    FAILED = 3
    REFUNDED = 4


@attrs.frozen(kw_only=True)
class ChainTask:
    """A task's on-chain state."""

    reward_wei: Wei
    deadline: int
    state: TaskState


@attrs.frozen(kw_only=True)
class ContractError:
    """A custom error of the contract."""

    name: str
    args: tuple[Any, ...]

    @property
    def payee(self) -> Address | None:
        """The worker whose channel caused the error, if any."""
        from eth_utils.address import to_checksum_address

        return to_checksum_address(self.args[0]) if self.name == "ExitNotReady" else None

    @property
    def task(self) -> bytes | None:
        """The task that caused the error, if any."""
        first = self.args[0] if self.args else None
        return first if isinstance(first, bytes) and len(first) == WORD_BYTES else None

    def __str__(self) -> str:
        arguments = ", ".join(f"0x{arg.hex()}" if isinstance(arg, bytes) else str(arg) for arg in self.args)
        return f"{self.name}({arguments})"


@attrs.frozen(kw_only=True)
class ContractEvent:
    """A decoded log."""

    name: str
    args: Mapping[str, Any]
    transaction: str
    block: int


# ── the ABI ───────────────────────────────────────────────────────────────────────────────────────────────────────


@functools.cache
def _exported() -> dict[str, Any]:
    body = resources.files("rendezvous.chain").joinpath("task_escrow.json").read_text()
    exported: dict[str, Any] = json.loads(body)
    return exported


@functools.cache
def _entries(kind: str) -> dict[str, dict[str, Any]]:
    return {entry["name"]: entry for entry in _exported()["abi"] if entry["type"] == kind}


def _types(entry: dict[str, Any]) -> list[str]:
    from eth_utils.abi import get_abi_input_types

    return get_abi_input_types(entry)  # type: ignore[arg-type]


@functools.cache
def _hash_of(kind: str, name: str) -> bytes:
    from eth_utils.abi import abi_to_signature

    return keccak(abi_to_signature(_entries(kind)[name]).encode())  # type: ignore[arg-type]


def call(name: str, *values: Any) -> bytes:
    """Encode a call to the contract function ``name``."""
    from eth_abi.abi import encode

    return _hash_of("function", name)[:_SELECTOR_BYTES] + encode(_types(_entries("function")[name]), values)


def abi() -> list[dict[str, Any]]:
    entries: list[dict[str, Any]] = _exported()["abi"]
    return entries


def mask_immutables(code: bytes) -> bytes:
    """Zero the immutables in runtime code, so that all deployments of one build compare equal."""
    masked = bytearray(code)
    for start, length in _exported()["runtime"]["immutables"]:
        masked[start : start + length] = bytes(length)
    return bytes(masked)


def runtime_sha256() -> str:
    """Return the SHA-256 of the bundled contract's runtime code, with immutables zeroed."""
    return str(_exported()["runtime"]["sha256"])


def bytecode() -> bytes:
    """Return the creation bytecode, without the constructor argument."""
    return bytes.fromhex(_exported()["bytecode"].removeprefix("0x"))


def deploy_data(*, exit_delay_s: int) -> bytes:
    """Return the data for a deployment transaction."""
    return bytecode() + exit_delay_s.to_bytes(WORD_BYTES)


# ── calls ─────────────────────────────────────────────────────────────────────────────────────────────────────────


def output_digest(result: Cid) -> bytes:
    """Extract the sha2-256 digest, which the contract records, from a result's CID (v1, base32, raw)."""
    try:
        raw = base64.b32decode(result[1:].upper() + "=" * (-len(result[1:]) % 8))
    except ValueError as exc:
        raise MalformedInput(f"{result!r} is not a valid CID") from exc
    if len(raw) != 4 + WORD_BYTES or raw[2:4] != b"\x12\x20":
        raise MalformedInput(f"{result!r} is not a sha2-256 CID")
    return raw[4:]


# ── decoding ──────────────────────────────────────────────────────────────────────────────────────────────────────


def decode_task(result: str) -> ChainTask:
    """Decode the result of ``calldata.task_call``."""
    from eth_abi.abi import decode

    ((reward, deadline, state),) = decode(["(uint96,uint40,uint8)"], bytes.fromhex(result[2:]))
    return ChainTask(reward_wei=reward, deadline=deadline, state=TaskState(state))


def decode_channel(result: str) -> Channel:
    """Decode the result of ``calldata.channel_call``."""
    from eth_abi.abi import decode

    ((locked, settled, exit_at),) = decode(["(uint96,uint96,uint40)"], bytes.fromhex(result[2:]))
    return Channel(locked_wei=locked, settled_wei=settled, exit_at=exit_at)


def decode_balance(result: str) -> Wei:
    """Decode the result of ``calldata.balance_call``. Return 0 if the contract does not exist."""
    return int(result, 16) if result != "0x" else 0


def decode_error(data: bytes) -> ContractError | None:
    """Decode revert data. Return None if it is not one of the contract's custom errors."""
    from eth_abi.abi import decode
    from eth_abi.exceptions import DecodingError

    for name, entry in _entries("error").items():
        if _hash_of("error", name)[:_SELECTOR_BYTES] == data[:_SELECTOR_BYTES]:
            try:
                return ContractError(name=name, args=tuple(decode(_types(entry), data[_SELECTOR_BYTES:])))
            except DecodingError:
                return None
    return None


def topic_of(event: str) -> str:
    """Return an event's signature topic."""
    return "0x" + _hash_of("event", event).hex()


def decode_event(log: Mapping[str, Any]) -> ContractEvent | None:
    """Decode an ``eth_getLogs`` entry. Return None if it is not one of the contract's events."""
    from eth_abi.abi import decode
    from eth_utils.address import to_checksum_address

    topics = log["topics"]
    for name, entry in _entries("event").items():
        if not topics or topic_of(name) != topics[0]:
            continue
        # Indexed arguments are in the topics and the rest are in the data, one word each.
        inputs = sorted(entry["inputs"], key=lambda param: not param["indexed"])
        words = "".join(part[2:] for part in (*topics[1:], log["data"]))
        values = decode([param["type"] for param in inputs], bytes.fromhex(words))
        args = {
            param["name"]: to_checksum_address(value) if param["type"] == "address" else value
            for param, value in zip(inputs, values, strict=True)
        }
        return ContractEvent(
            name=name, args=args, transaction=log["transactionHash"], block=int(log["blockNumber"], 16)
        )
    return None
