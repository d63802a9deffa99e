"""The pay desk: from what the ledger wants to what the chain has, again and again, for as long as the root runs.

It is woken by what the ledger commits, looks every second while something is under way and every ten otherwise, and
gives up nothing: whatever fails is tried again, and is an alert when it lasts. Flags of tasks are set by ``Finalized``
and taken back by ``Reorged`` alone.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import Final

import attrs
import structlog

from rendezvous.alerts.board import Alerts
from rendezvous.chain.audit import Auditor, AuditReport
from rendezvous.chain.channels import ChannelFollower
from rendezvous.chain.contract import PayerOnChain
from rendezvous.chain.finality import Finality
from rendezvous.chain.keys import LocalSigner
from rendezvous.chain.outbox import Outbox, SenderLost
from rendezvous.chain.rpc import Rpc, check_answers, open_rpc
from rendezvous.chain.view import ChainView, Rules, Worry, WorryCode
from rendezvous.funding import uncovered_tasks
from rendezvous.ledger.cluster.election import Office
from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.models.ops import LedgerEvent
from rendezvous.money.ops import ClaimSender, Sender, SenderHeld
from rendezvous.money.reader import MoneyReader, read_money
from swarm.backoff import backoff_delay
from swarm.errors import ConfigurationError, LedgerUnavailable, RpcSaid, RpcUnreachable
from swarm.eth.json_rpc import redact_url
from swarm.model import TERMINAL, Address, Move, Wei
from swarm.wire import EthereumSettings

log = structlog.get_logger()

#: How often the chain is looked at, whatever happens, seconds …
SWEEP_S: Final = 10.0
#: … and while something is under way.
POLL_S: Final = 1.0
#: … and, each time twice as long as before, while the node doesn't tell what is asked; never longer than a sweep.
DOUBLINGS_MOST: Final = 10
#: What keeps money from moving for so long is an alert, seconds (DESIGN §13).
ALERT_AFTER_S: Final = 120.0
#: Ledger and chain are compared a while after the start, and then daily, seconds.
FIRST_AUDIT_S: Final = 3_600.0
AUDIT_EVERY_S: Final = 86_400.0
#: How often it is looked who waits for funding, seconds: that reads every channel.
FUNDING_LOOK_S: Final = 30.0
#: The names that wallets know.
_NETWORKS: Final = {1: "mainnet", 11155111: "sepolia", 17000: "holesky", 31337: "hardhat"}


@attrs.frozen(kw_only=True)
class ChainSettings:
    """The chain's section.

    Args:
        url: of the node's JSON-RPC; may hold a secret.
        contract: the escrow's address.
        holder: who claims the sender: one data directory, one holder.
        rules: of the outbox.
        poll_s: how often the chain is looked at while something is under way.
        sweep_s: how often otherwise.
        alert_after_s: how long a worry lasts before it is an alert.
    """

    url: str = attrs.field(repr=redact_url)
    contract: Address
    holder: str
    rules: Rules = attrs.field(factory=Rules)
    poll_s: float = POLL_S
    sweep_s: float = SWEEP_S
    alert_after_s: float = ALERT_AFTER_S


class PayDesk:
    """Pays what the ledger owes.

    Args:
        ledger: the books.
        rpc: the node.
        signer: the key that pays.
        settings: the chain's section.
        chain_id: what signatures are for.

    Attributes:
        alerts: the root's; what keeps money from moving is among them.
    """

    def __init__(
        self, ledger: Ledger, rpc: Rpc, signer: LocalSigner, settings: ChainSettings, *, chain_id: int
    ) -> None:
        self._ledger: Final = ledger
        self._chain: Final = PayerOnChain(rpc, settings.contract, signer.address, Finality(settings.rules))
        self._signer: Final = signer
        self._settings: Final = settings
        self._chain_id: Final = chain_id
        self._woken: Final = asyncio.Event()
        #: How often in a row the node didn't tell what was asked.
        self._failures = 0
        self._sender: Outbox | None = None
        self._stands_by_for: str | None = None
        self._auditor: Final = Auditor(ledger, self._chain)
        self._channels: Final = ChannelFollower(ledger, self._chain)
        #: Since when each worry has lasted, ledger seconds.
        self._worried_since: dict[WorryCode, float] = {}
        #: Since when each payee has waited for final money, ledger seconds, and when that was looked at last.
        self._waiting_since: dict[Address, float] = {}
        self._waiting_looked_at: float | None = None
        self.alerts: Final = Alerts(wall=ledger.now)

    @property
    def ethereum(self) -> EthereumSettings:
        """What ``/settings`` says of it."""
        network = _NETWORKS.get(self._chain_id, f"chain-{self._chain_id}")
        return EthereumSettings(
            network=network,
            chain_id=self._chain_id,
            contract=self._settings.contract,
            payer=self._signer.address,
        )

    def seen(self) -> ChainView | None:
        """What the last round saw of the chain; None where another root pays, or none was."""
        return None if self._sender is None else self._sender.seen

    async def base_fee_wei(self) -> Wei | None:
        """What a unit of gas costs in the newest block; None where the node doesn't answer."""
        try:
            block = await self._chain.rpc.call("eth_getBlockByNumber", "latest", False)
        except (RpcUnreachable, RpcSaid):
            return None
        return int(block["baseFeePerGas"], 16) if block and "baseFeePerGas" in block else None

    def wake(self) -> None:
        """Look now: something is to be signed."""
        self._woken.set()

    def on_events(self, events: Sequence[LedgerEvent]) -> None:
        """Wake for what moves money; a listener of the ledger."""
        if any(
            event.reward_wei and (event.move in (Move.SUBMIT, Move.REPLAY) or event.to in TERMINAL) for event in events
        ):
            self.wake()

    async def run(self) -> None:
        """Pay until cancelled."""
        unsubscribe = self._ledger.subscribe(self.on_events)
        try:
            while True:
                self._woken.clear()
                pause_s = await self.sweep()
                if self._failures:  # news from the ledger are no reason to ask a node more often that doesn't answer
                    await asyncio.sleep(pause_s)
                    continue
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(pause_s):
                        await self._woken.wait()
        finally:
            unsubscribe()

    async def sweep(self) -> float:
        """Do rounds until nothing moves any more.

        Returns:
            How long to wait for news, seconds.
        """
        if not self._ledger.neighbours.holds(Office.PAYER):
            self._sender = None
            self._report(())  # another root pays now, and says what is in the way
            return self._settings.poll_s
        worries: tuple[Worry, ...] = ()
        pause_s = self._settings.sweep_s
        failures, self._failures = self._failures + 1, 0
        try:
            sender = self._sender or await self._claim()
            while True:
                done = await sender.round()
                worries = done.worries
                if not done.moved:
                    break
            pause_s = min(pause_s, self._settings.poll_s) if done.pending else pause_s
            self._failures = failures if done.refused else 0
            if not any(worry.code is WorryCode.CHAIN_LOST for worry in worries) and await self._channels.follow():
                self.wake()  # a channel that was seen to hold too little may have asked for more
                self._waiting_looked_at = None
            worries = (*worries, *await self._look_at_funding())
        except (RpcUnreachable, RpcSaid) as fault:
            worries, self._failures = (_worry_of(fault),), failures
        except SenderLost as fault:
            self._stand_by(fault.held)
        except LedgerUnavailable as fault:
            log.warning("pay_desk_waits", reason=str(fault))
            return pause_s  # what was in the way of money before still is
        except Exception as fault:
            # The supervision boundary of the pay desk: a defect of ours or of a node must not end paying for good.
            log.exception("pay_desk_failed")
            worries = (_worry_of(fault),)
        self._report(worries)
        if self._failures:
            retries = min(self._failures, DOUBLINGS_MOST)
            pause_s = backoff_delay(self._settings.poll_s, self._settings.sweep_s, retries=retries)
        return pause_s

    def _stand_by(self, held: SenderHeld) -> None:
        """Another root on this ledger signs: take over once it is silent. Said once."""
        self._sender = None
        if self._stands_by_for != held.holder:
            self._stands_by_for = held.holder
            log.info("pay_desk_stands_by", for_holder=held.holder, silent_in_s=round(held.for_s, 1))

    async def _claim(self) -> Outbox:
        """Take the key over, or say who has it."""
        await self._chain.finality.learn(self._chain.rpc)
        row = await claim(self._ledger, self._chain, holder=self._settings.holder, chain_id=self._chain_id)
        self._stands_by_for = None
        self._sender = Outbox(
            self._ledger,
            self._chain,
            self._signer,
            chain_id=self._chain_id,
            epoch=row.epoch,
            rules=self._settings.rules,
        )
        return self._sender

    async def _look_at_funding(self) -> tuple[Worry, ...]:
        """Who has waited for its money to be final for longer than that takes; its worker asks for no more tasks."""
        now = self._ledger.now()
        if self._waiting_looked_at is None or now - self._waiting_looked_at >= FUNDING_LOOK_S:
            self._waiting_looked_at = now
            waiting = await self._ledger.read(lambda reader: uncovered_tasks(reader, self._signer.address))
            self._waiting_since = {payee: self._waiting_since.get(payee, now) for payee in waiting}
        late = [since for since in self._waiting_since.values() if now - since >= self._settings.rules.final_after_s]
        if not late:
            return ()
        message = (
            f"{len(late)} accounts have waited for {(now - min(late)) / 60:.0f} min until the money that they earned "
            "is final on the chain; their workers ask for no more tasks"
        )
        hint = "the other alerts say what is in the way; if there are none, see whether the chain has new blocks"
        return (Worry(WorryCode.FUNDING_WAITS, message, hint),)

    def _report(self, worries: tuple[Worry, ...]) -> None:
        """Make alerts of what lasts, and of what must not wait; what isn't in the way any more is over."""
        now = self._ledger.now()
        self._worried_since = {worry.code: self._worried_since.get(worry.code, now) for worry in worries}
        for worry in worries:
            since = self._worried_since[worry.code]
            if worry.at_once or now - since >= self._settings.alert_after_s:
                if not self.alerts.lasts(worry.code):
                    log.error("chain_alert", code=worry.code.value, message=worry.message, hint=worry.hint)
                self.alerts.begin(worry.code, worry.message, hint=worry.hint, since=since)
        for code in set(WorryCode) - {WorryCode.AUDIT_DIFFERS} - self._worried_since.keys():
            self.alerts.end(code)

    # ── audit ─────────────────────────────────────────────────────────────────────────────────────────────────────

    async def audit_daily(self) -> None:
        """Compare ledger and chain until cancelled, beside paying."""
        pause_s = FIRST_AUDIT_S
        while True:
            await asyncio.sleep(pause_s)
            if self._sender is not None:  # else another root pays, and audits
                pause_s = FIRST_AUDIT_S
                try:
                    await self.audit()
                    pause_s = AUDIT_EVERY_S
                except (RpcUnreachable, RpcSaid, LedgerUnavailable) as fault:
                    log.warning("chain_not_audited", reason=str(fault))
                except Exception:  # a defect of ours or of a node must not end the root
                    log.exception("chain_not_audited")

    async def audit(self) -> AuditReport:
        """Compare ledger and chain now; what differs is an alert until an audit finds it gone."""
        report = await self._auditor.audit()
        if report.differences:
            self.alerts.begin(
                WorryCode.AUDIT_DIFFERS,
                f"ledger and chain differ: {'; '.join(report.differences[:5])}",
                hint="see the log for all of it; nothing is paid twice by it, but find out who else uses this key",
            )
        else:
            self.alerts.end(WorryCode.AUDIT_DIFFERS)
        log.info("chain_audited", block=report.block, tasks=report.tasks, differences=report.differences)
        return report


async def claim(ledger: Ledger, chain: PayerOnChain, *, holder: str, chain_id: int) -> Sender:
    """Become the one that signs with a key.

    Raises:
        SenderLost: another does.
        ConfigurationError: the ledger's money is on another chain, or in another contract.
        RpcUnreachable: the node doesn't answer.
    """
    first = await read_money(ledger, MoneyReader.sender, chain.payer)
    number, block_hash, balance_wei, nonce = 0, "", 0, 0
    if first is None:
        number = await chain.final()
        balance_wei = await chain.balance_wei(number)
        block, latest, pending = await chain.rpc.batch(
            [
                ("eth_getBlockByNumber", [hex(number), False]),
                ("eth_getTransactionCount", [chain.payer, "latest"]),
                ("eth_getTransactionCount", [chain.payer, "pending"]),
            ]
        )
        check_answers([block, latest])
        block_hash = block["hash"]
        nonce = max(int(latest, 16), 0 if isinstance(pending, RpcSaid) else int(pending, 16))
    else:
        check_same(first, chain.contract, chain_id)
    op = ClaimSender(
        address=chain.payer,
        holder=holder,
        chain_id=chain_id,
        contract=chain.contract,
        nonce=nonce,
        anchor_number=number,
        anchor_hash=block_hash,
        balance_wei=balance_wei,
        takes_over=ledger.neighbours.exclusive,
    )
    claimed = await ledger.call(op)
    if isinstance(claimed, SenderHeld):
        raise SenderLost(claimed)
    check_same(claimed, chain.contract, chain_id)
    log.info("sender_claimed", address=chain.payer, epoch=claimed.epoch, next_nonce=claimed.next_nonce)
    return claimed


def check_same(sender: Sender, contract: Address, chain_id: int) -> None:
    """Refuse to go on with money that is somewhere else.

    Raises:
        ConfigurationError: with what to do.
    """
    if (sender.contract, sender.chain_id) != (contract, chain_id):
        raise ConfigurationError(
            f"this ledger's money is in {sender.contract} on chain {sender.chain_id}, not in {contract} on {chain_id}",
            hint="use the --rpc and --contract that it was begun with, another --chain-key, or a new data directory",
        )


def _worry_of(fault: Exception) -> Worry:
    if isinstance(fault, RpcUnreachable):
        hint = "tasks go on, funding and paying wait: start the node, or use another --rpc"
        return Worry(WorryCode.CHAIN_UNREACHABLE, f"the chain's node doesn't answer: {fault}", hint)
    hint = "it is tried again; if this lasts, use another --rpc"
    return Worry(WorryCode.CHAIN_REFUSES, f"looking at the chain failed: {fault}", hint)


@asynccontextmanager
async def open_pay_desk(ledger: Ledger, signer: LocalSigner, settings: ChainSettings) -> AsyncIterator[PayDesk]:
    """The pay desk of a root; it pays while its ``run`` runs.

    *Resource handling*: the node's connections are closed with the context.

    Raises:
        ConfigurationError: there is no contract at the address, or the ledger's money is somewhere else.
        RpcUnreachable: the node doesn't answer, and this ledger never used the key: which chain it is isn't known.
        RpcSaid: the same of one that refuses to be asked.
    """
    async with open_rpc(settings.url) as rpc:
        sender = await read_money(ledger, MoneyReader.sender, signer.address)
        try:
            chain_id = int(await rpc.call("eth_chainId"), 16)
            code = await rpc.call("eth_getCode", settings.contract, "latest")
        except (RpcUnreachable, RpcSaid):
            if sender is None:
                raise
            chain_id, code = sender.chain_id, "unknown"  # it was there before: tasks go on, paying waits
        if sender is not None:
            check_same(sender, settings.contract, chain_id)
        elif code == "0x":
            raise ConfigurationError(
                f"there is no contract at {settings.contract} on chain {chain_id} ({redact_url(settings.url)})",
                hint="deploy one, or give the right --contract and --rpc",
            )
        yield PayDesk(ledger, rpc, signer, settings, chain_id=chain_id)
