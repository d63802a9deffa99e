"""The worker's blocking Ethereum client, for checking channels and redeeming vouchers without the root.

It uses JSON-RPC over httpx rather than web3. A node can report false state, so messages always name the node. A node
cannot forge a voucher or prevent its redemption through another node.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final

import attrs
import httpx
import msgspec

from swarm.errors import ConfigurationError, RpcError, RpcUnreachable
from swarm.eth.abi import WORD_BYTES
from swarm.eth.calldata import balance_call, channel_call, exit_delay_call, selector
from swarm.eth.confirmations import await_receipt
from swarm.eth.json_rpc import (
    build_request,
    decode_body,
    is_execution_error,
    is_unknown_method,
    redact_url,
    response_errors,
    result_of,
)
from swarm.eth.transactions import sign_transaction
from swarm.eth.vouchers import MAX_WEI, Channel
from swarm.model import Address, Wei
from swarm.system.net.error_text import reason_of
from swarm.system.net.proxy import find_proxy

#: Timeout per network operation.
TIMEOUT_S: Final = 10.0
#: Deadline for a complete response, in case the node sends it slowly.
RESPONSE_DEADLINE_S: Final = 20.0
MAX_RESPONSE_BYTES: Final = 1024 * 1024
#: The gas limit as a percentage of the estimate. Unused gas costs nothing.
GAS_MARGIN_PERCENT: Final = 120
#: Lets the base fee double before the transaction is underpriced.
HEADROOM: Final = 2
#: The contract stores timestamps and delays as ``uint40``.
MAX_TIME_S: Final = 2**40

_QUANTITY: Final = re.compile(r"0x[0-9a-fA-F]{1,64}")
#: Explanations of the contract errors that a worker can encounter.
_REVERT_MESSAGES: Final = {
    "NothingDue(address,address)": "nothing is due: the voucher was already redeemed, or no collateral is locked",
    "WrongSigner(address,address)": "the voucher is not signed by its payer",
    "NothingLocked(address,address)": "nothing is locked on this channel",
    "WithdrawFailed(address)": "the recipient rejects ether",
    "PushGasTooLow()": "the gas limit is too low",
}


@attrs.frozen(kw_only=True)
class Redemption:
    """A prepared transaction, with its cost and payout.

    Args:
        due_wei: The amount that the payee receives.
        gas: The gas limit.
        cost_wei: The maximum cost to the sender.
        balance_wei: The sender's wallet balance.
    """

    due_wei: Wei
    gas: int
    max_fee_wei: Wei
    tip_wei: Wei
    nonce: int
    cost_wei: Wei
    balance_wei: Wei


def display_node_url(url: str) -> str:
    """Return a node's redacted URL for display. Raise ``ConfigurationError`` if the URL is invalid."""
    try:
        return redact_url(url)
    except ValueError as exc:
        raise ConfigurationError(
            f"invalid node URL: {exc}", hint="set --rpc to a URL such as http://127.0.0.1:8545"
        ) from exc


class ChainReader:
    """A client for one Ethereum node. Create instances with ``open_chain_reader``.

    Args:
        url: The JSON-RPC URL, which may contain credentials.
        http: The HTTP client.
        sleep: The function used to wait between receipt checks.
    """

    def __init__(self, url: str, http: httpx.Client, *, sleep: Callable[[float], None] = time.sleep) -> None:
        self._url: Final = url
        self._http: Final = http
        self._sleep: Final = sleep
        self.display_url: Final = display_node_url(url)

    def __repr__(self) -> str:
        return f"<ChainReader {self.display_url}>"

    def call(self, method: str, *params: Any) -> Any:
        """Make one call, without retries, and return its result.

        Raises:
            RpcUnreachable: No valid response arrived in time.
            RpcError: The node returned an error.
        """
        body = msgspec.json.encode(build_request(1, method, params))
        headers = {"Content-Type": "application/json", "Accept-Encoding": "identity"}
        deadline = time.monotonic() + RESPONSE_DEADLINE_S
        try:
            with self._http.stream("POST", self._url, content=body, headers=headers) as response:
                raw = b""
                for part in response.iter_raw():
                    raw += part
                    if time.monotonic() > deadline:
                        raise RpcUnreachable(
                            self.display_url, f"the response took more than {RESPONSE_DEADLINE_S:.0f} s"
                        )
                    if len(raw) > MAX_RESPONSE_BYTES:
                        raise RpcUnreachable(
                            self.display_url, f"invalid response: more than {MAX_RESPONSE_BYTES} bytes"
                        )
        except (httpx.HTTPError, httpx.InvalidURL) as exc:
            raise RpcUnreachable(self.display_url, reason_of(exc)) from exc
        with response_errors(self.display_url):
            result = result_of(decode_body(raw, status=response.status_code))
        if isinstance(result, RpcError):
            raise result
        return result

    def number(self, method: str, *params: Any) -> int:
        """Make one call and parse its result as an integer."""
        return self._parse_quantity(self.call(method, *params))

    # ── queries ───────────────────────────────────────────────────────────────────────────────────────────────────

    def check_chain(self, chain_id: int) -> None:
        """Raise ``ConfigurationError`` if the node is on a different chain."""
        actual_id = self.number("eth_chainId")
        if actual_id != chain_id:
            raise ConfigurationError(
                f"the node at {self.display_url} is on chain {actual_id}, not {chain_id}",
                hint="set --rpc to a node on the intended chain; nothing was sent",
            )

    def ether(self, address: Address) -> Wei:
        """Return an account's wallet balance."""
        return self.number("eth_getBalance", address, "latest")

    def channel(self, contract: Address, payer: Address, payee: Address) -> Channel:
        """Return a channel's latest state. Raise ``ConfigurationError`` if the contract does not exist."""
        words = self._call_view(contract, channel_call(payer, payee), count=3)
        if max(words[:2]) > MAX_WEI or words[2] > MAX_TIME_S:
            raise RpcUnreachable(self.display_url, "invalid response: channel values are out of range")
        return Channel(locked_wei=words[0], settled_wei=words[1], exit_at=words[2])

    def credit(self, contract: Address, account: Address) -> Wei:
        """Return an account's free escrow balance, which holds payments that could not be delivered."""
        return self._call_view(contract, balance_call(account), count=1)[0]

    def exit_delay_s(self, contract: Address) -> int:
        """Return the time for which vouchers stay redeemable after the payer starts an exit."""
        (delay_s,) = self._call_view(contract, exit_delay_call(), count=1)
        if delay_s > MAX_TIME_S:
            raise RpcUnreachable(self.display_url, "invalid response: the exit delay is out of range")
        return delay_s

    def _call_view(self, contract: Address, data: bytes, *, count: int) -> list[int]:
        result = self.call("eth_call", {"to": contract, "data": "0x" + data.hex()}, "latest")
        if result == "0x":
            raise ConfigurationError(
                f"there is no contract at {contract} according to {self.display_url}",
                hint="set --rpc to a node on the contract's chain",
            )
        try:
            raw = bytes.fromhex(result[2:]) if isinstance(result, str) else b""
        except ValueError as exc:
            raise RpcUnreachable(self.display_url, "invalid response: the return data is not hexadecimal") from exc
        if len(raw) != count * WORD_BYTES:
            raise RpcUnreachable(self.display_url, "invalid response: the return data has the wrong length")
        return [int.from_bytes(raw[offset : offset + WORD_BYTES]) for offset in range(0, len(raw), WORD_BYTES)]

    def _parse_quantity(self, result: Any) -> int:
        if not isinstance(result, str) or _QUANTITY.fullmatch(result) is None:
            raise RpcUnreachable(self.display_url, "invalid response: expected a 256-bit number")
        return int(result, 16)

    # ── transactions ──────────────────────────────────────────────────────────────────────────────────────────────

    def prepare(
        self, contract: Address, data: bytes, *, sender: Address, due_wei: Wei, value_wei: Wei = 0
    ) -> Redemption:
        """Simulate a call and estimate its cost.

        Raises:
            ConfigurationError: The call would revert. The message gives the reason.
            RpcError: The node could not simulate the call.
        """
        request = {"from": sender, "to": contract, "data": "0x" + data.hex(), "value": hex(value_wei)}
        try:
            self.call("eth_call", request, "latest")
            estimate = self.number("eth_estimateGas", request)
        except RpcError as exc:
            if not is_execution_error(exc):
                raise
            raise ConfigurationError(
                f"the contract rejected the call: {_explain_revert(exc)}", hint="nothing was sent and nothing was spent"
            ) from exc
        base_fee_wei, tip_wei = self._fees_wei()
        gas = estimate * GAS_MARGIN_PERCENT // 100
        max_fee_wei = HEADROOM * base_fee_wei + tip_wei
        return Redemption(
            due_wei=due_wei,
            gas=gas,
            max_fee_wei=max_fee_wei,
            tip_wei=tip_wei,
            nonce=self.number("eth_getTransactionCount", sender, "pending"),
            cost_wei=gas * max_fee_wei,
            balance_wei=self.ether(sender),
        )

    def _fees_wei(self) -> tuple[Wei, Wei]:
        """Return the latest base fee and the suggested tip. The tip is 0 if the node does not support suggestions."""
        block = self.call("eth_getBlockByNumber", "latest", False)
        base_fee_wei = self._parse_quantity(block.get("baseFeePerGas")) if isinstance(block, dict) else 0
        try:
            return base_fee_wei, self.number("eth_maxPriorityFeePerGas")
        except RpcError as exc:
            if not is_unknown_method(exc):
                raise
            return base_fee_wei, 0

    def send(
        self, plan: Redemption, *, chain_id: int, contract: Address, data: bytes, key: bytes, value_wei: Wei = 0
    ) -> str:
        """Sign and send a prepared call, wait until it is mined, and return its hash.

        Args:
            plan: The result of ``prepare``.
            chain_id: The chain ID to sign for.
            contract: The contract to call.
            data: The calldata.
            key: The sender's 32-byte private key.
            value_wei: The ether to send with the call.

        Raises:
            ConfigurationError: The transaction reverted or was not confirmed in time.
            RpcUnreachable: The node did not respond, but may have accepted the transaction. Retrying is safe because a
                voucher is never paid twice.
        """
        signed = sign_transaction(
            key,
            {
                "type": 2,
                "chainId": chain_id,
                "nonce": plan.nonce,
                "to": contract,
                "data": "0x" + data.hex(),
                "value": value_wei,
                "gas": plan.gas,
                "maxFeePerGas": plan.max_fee_wei,
                "maxPriorityFeePerGas": plan.tip_wei,
            },
        )
        tx_hash = signed.hash
        self.call("eth_sendRawTransaction", "0x" + signed.raw.hex())
        receipt = await_receipt(
            lambda: self.call("eth_getTransactionReceipt", tx_hash),
            f"the transaction {tx_hash}",
            hint="it may still be mined; retrying later is safe because nothing is paid twice",
            sleep=self._sleep,
        )
        if not isinstance(receipt, dict):
            raise RpcUnreachable(self.display_url, f"invalid response: malformed receipt for {tx_hash}")
        if self._parse_quantity(receipt.get("status")) != 1:
            raise ConfigurationError(
                f"the transaction {tx_hash} failed on the chain",
                hint="another transaction may have changed the channel first",
            )
        return tx_hash


def _explain_revert(exc: RpcError) -> str:
    messages = (text for signature, text in _REVERT_MESSAGES.items() if exc.data[:4] == selector(signature))
    return next(messages, exc.message)


@contextmanager
def open_chain_reader(url: str, *, sleep: Callable[[float], None] = time.sleep) -> Iterator[ChainReader]:
    """Open a client for the node at ``url``, and close its connections on exit.

    Raises:
        ConfigurationError: The URL is invalid.
    """
    with httpx.Client(timeout=TIMEOUT_S, proxy=find_proxy(url), trust_env=False, follow_redirects=False) as http:
        yield ChainReader(url, http, sleep=sleep)
