"""The reconciler: a background loop that executes the ledger's payment intents on the chain.

It wakes on ledger commits, and otherwise reads the ledger every second while work is pending and every ten seconds
when idle. ``rendezvous.chain.polling`` decides when to query the chain. Failures are retried indefinitely and raise an
alert if they persist. ``rendezvous.ledger.money.mark_paid`` updates the tasks when their transactions become final.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from typing import Final

import attrs
import psutil
import structlog

from rendezvous.alerts.board import Alerts
from rendezvous.alerts.funding import uncovered_tasks
from rendezvous.alerts.node import NodeStatus
from rendezvous.chain.audit import Auditor, AuditReport
from rendezvous.chain.channels import ChannelFollower
from rendezvous.chain.contract import PayerOnChain
from rendezvous.chain.finality import Finality
from rendezvous.chain.hardhat import HARDHAT_CHAIN_ID, add_reset_hint
from rendezvous.chain.keys import LocalSigner
from rendezvous.chain.outbox import Outbox
from rendezvous.chain.polling import Intervals, Poller
from rendezvous.chain.prices import fetch_gas_price
from rendezvous.chain.recovery import EventImporter
from rendezvous.chain.rpc import Rpc, check_results, open_rpc
from rendezvous.chain.sender_journal import SenderLost
from rendezvous.chain.view import AlertCondition, ChainAlertCode, ChainView, OutboxRules
from rendezvous.ledger.cluster.roles import LeaderRole
from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.models.ops import LedgerEvent
from rendezvous.ledger.money.headroom import read_unfunded_hold
from rendezvous.ledger.money.ops import ClaimSender, Hold, HoldUnfunded, RequireLimits, Sender, SenderHeld
from rendezvous.ledger.money.reader import MoneyReader, read_money
from swarm.errors import ConfigurationError, LedgerUnavailable, RpcError, RpcUnreachable
from swarm.eth.gas import GasPrice
from swarm.eth.json_rpc import is_rate_limited, redact_url
from swarm.model import TERMINAL, Address, Transition
from swarm.system.net.backoff import backoff_delay
from swarm.wire import EthereumSettings

log = structlog.get_logger()

#: Interval between reads of the ledger when idle, which find the intents that commands have queued.
SWEEP_S: Final = 10.0
#: Interval between queries of the chain when idle.
IDLE_S: Final = 60.0
#: The shortest polling interval while work is pending.
POLL_S: Final = 1.0
#: While the node fails, the interval doubles up to this many times, capped at the idle interval.
MAX_DOUBLINGS: Final = 10
#: A condition that blocks payments for this long raises an alert.
ALERT_AFTER_S: Final = 120.0
#: Delay before the first audit, and the interval between later ones.
FIRST_AUDIT_S: Final = 3_600.0
AUDIT_EVERY_S: Final = 86_400.0
#: An audit that has not finished this long after its first attempt raises an alert.
AUDIT_OVERDUE_S: Final = 6 * 3_600.0
#: Interval between checks for payees awaiting collateral. Each check reads every channel.
FUNDING_CHECK_INTERVAL_S: Final = 30.0
#: One failed query does not prove pruning, because a provider may route it to a lagging node.
STATE_CHECK_ATTEMPTS: Final = 3
#: The conditions in which the root cannot fund a task, however much ether it has.
_CANNOT_PAY: Final = frozenset(
    {
        ChainAlertCode.CHAIN_LOST,
        ChainAlertCode.CHAIN_UNREACHABLE,
        ChainAlertCode.CHAIN_REFUSES,
        ChainAlertCode.SENDER_STOPPED,
        ChainAlertCode.BATCH_REVERTS,
    }
)
#: Conventional network names, by chain ID.
_NETWORKS: Final = {1: "mainnet", 11155111: "sepolia", 17000: "holesky", HARDHAT_CHAIN_ID: "hardhat"}


@attrs.frozen(kw_only=True)
class ChainSettings:
    """Settings for on-chain payments.

    Args:
        url: The node's JSON-RPC URL, which may contain credentials.
        contract: The escrow contract's address.
        holder: The identity that claims the sender, unique per data directory.
        rules: The outbox settings.
        poll_s: The shortest polling interval while work is pending.
        sweep_s: The longest such interval, and the interval between reads of the ledger when idle.
        alert_after_s: The time a condition must persist before it raises an alert.
        idle_s: The interval between queries of the chain when idle.
    """

    url: str = attrs.field(repr=redact_url)
    contract: Address
    holder: str
    rules: OutboxRules = attrs.field(factory=OutboxRules)
    poll_s: float = POLL_S
    sweep_s: float = SWEEP_S
    alert_after_s: float = ALERT_AFTER_S
    idle_s: float = IDLE_S


class Reconciler:
    """The service that pays what the ledger owes.

    Attributes:
        alerts: The root's alerts, including those for blocked payments.
    """

    def __init__(
        self,
        ledger: Ledger,
        rpc: Rpc,
        signer: LocalSigner,
        settings: ChainSettings,
        *,
        chain_id: int,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._ledger: Final = ledger
        self._chain: Final = PayerOnChain(rpc, settings.contract, signer.address, Finality(settings.rules))
        self._signer: Final = signer
        self._settings: Final = settings
        self._chain_id: Final = chain_id
        self._clock: Final = clock
        self._wakeup: Final = asyncio.Event()
        #: Consecutive sweeps in which a node query failed.
        self._failures = 0
        self._poller: Poller | None = None
        self._active_holder: str | None = None
        self._auditor: Final = Auditor(ledger, self._chain)
        self._channels: Final = ChannelFollower(ledger, self._chain)
        self._importer: Final = EventImporter(ledger, self._chain)
        #: When each condition began, in steady time.
        self._condition_since: dict[ChainAlertCode, float] = {}
        #: When each payee began waiting for final collateral, in steady time.
        self._waiting_since: dict[Address, float] = {}
        self._funding_checked_at: float | None = None
        #: The first attempt of an audit that has not finished since.
        self._audit_began_at: float | None = None
        self._node_status = NodeStatus()
        self._last_view: ChainView | None = None
        self.alerts: Final = Alerts(wall=ledger.now)

    @property
    def ethereum(self) -> EthereumSettings:
        """The chain details served at ``/settings``."""
        network = _NETWORKS.get(self._chain_id, f"chain-{self._chain_id}")
        return EthereumSettings(
            network=network,
            chain_id=self._chain_id,
            contract=self._settings.contract,
            payer=self._signer.address,
        )

    def seen(self) -> ChainView | None:
        """Return the last known chain state, or None if this root is not the payer or has run no round."""
        return None if self._poller is None else self._poller.outbox.seen

    def node_status(self) -> NodeStatus:
        """Return the time of the state in ``seen``, and the node's current failure."""
        return self._node_status

    async def fetch_gas_price(self) -> GasPrice | None:
        """Return the price that a transaction would pay now, or None if it is unavailable."""
        least_tip_wei = 0 if self._poller is None else self._poller.outbox.signer.required_tip_wei
        try:
            return await fetch_gas_price(self._chain, least_tip_wei=least_tip_wei)
        except (RpcUnreachable, RpcError):
            return None

    async def check_node(self) -> None:
        """Raise ``ConfigurationError`` if the node has pruned the state of the final block, which payments read."""
        chain = self._chain
        await chain.finality.detect_dev_chain(chain.rpc)
        for attempts_left in reversed(range(STATE_CHECK_ATTEMPTS)):
            head, final = await chain.finality.fetch_heights(chain.rpc)
            await chain.balance_wei(head)  # an error here is an outage, not pruning
            try:
                await chain.balance_wei(final)
            except RpcError as exc:
                if is_rate_limited(exc):
                    raise
                if not attempts_left:
                    raise ConfigurationError(
                        f"the node at {redact_url(self._settings.url)} does not have the state of the latest final "
                        f"block, which is {head - final:,} blocks old: {exc.message}",
                        hint="use an archive node for --rpc, or a --finality that the node's history covers "
                        "(most full nodes keep 128 blocks)",
                    ) from exc
            else:
                return

    def wake(self) -> None:
        """Trigger a sweep without waiting for the polling interval."""
        self._wakeup.set()

    def on_events(self, events: Sequence[LedgerEvent]) -> None:
        """Wake up if any of these ledger events funds or settles a task."""
        if any(
            event.reward_wei and (event.move in (Transition.SUBMIT, Transition.REPLAY) or event.to in TERMINAL)
            for event in events
        ):
            self.wake()

    async def run(self) -> None:
        """Pay until cancelled."""
        unsubscribe = self._ledger.subscribe(self.on_events)
        try:
            while True:
                self._wakeup.clear()
                delay_s = await self.sweep(force=False)
                if self._failures:  # ledger events must not shorten the backoff
                    await asyncio.sleep(delay_s)
                    continue
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(delay_s):
                        await self._wakeup.wait()
        finally:
            unsubscribe()

    async def sweep(self, *, force: bool = True) -> float:
        """Run outbox rounds until there is no progress. Return the delay until the next sweep, in seconds.

        Without ``force``, the rounds run only if the ledger or the chain has changed.
        """
        if not self._ledger.cluster.holds(LeaderRole.PAYER):
            self._poller = None
            self._audit_began_at = None
            self._update_alerts(())  # the root that now pays also raises the alerts
            return self._settings.poll_s
        conditions: tuple[AlertCondition, ...] = ()
        delay_s = min(self._settings.sweep_s, max(self._settings.poll_s, self._settings.idle_s))
        failures, self._failures = self._failures + 1, 0
        try:
            poller, is_behind = self._poller or await self._claim(), await self._importer.is_due()
            result = await poller.poll(force=force or is_behind)
            if is_behind and poller.outbox.seen and await self._importer.run(poller.outbox.seen, poller.outbox.backlog):
                self.wake()
            delay_s = min(delay_s, self._settings.poll_s) if result.pending else delay_s
            self._failures = failures if result.view.unanswered else 0
            conditions = (*result.conditions, *await self._check_funding(), *self._check_audit())
        except (RpcUnreachable, RpcError) as exc:
            conditions, self._failures = (_condition_for(exc),), failures
        except SenderLost as exc:
            self._stand_by(exc.held)
        except LedgerUnavailable as exc:
            log.warning("pay_desk_waits", reason=str(exc))
            return delay_s  # leave the current alerts unchanged
        except Exception as exc:
            # Supervision boundary: a bug here or in the node must not stop payments permanently.
            log.exception("pay_desk_failed")
            conditions = (_condition_for(exc),)
        self._update_alerts(conditions)
        if await self._hold_unfunded(conditions):
            delay_s = min(delay_s, self._settings.poll_s)
        if self._failures:
            retries = min(self._failures, MAX_DOUBLINGS)
            delay_s = backoff_delay(self._settings.poll_s, self._settings.sweep_s, retries=retries)
        return delay_s

    async def _hold_unfunded(self, conditions: tuple[AlertCondition, ...]) -> bool:
        """Make unfunded tasks wait from the alert for a condition that stops payments until its end.

        A short outage raises no alert, and so stops no task. Return True if the tasks are waiting.
        """
        if self._active_holder is not None:  # another root pays
            return False
        codes = [condition.code for condition in conditions if condition.code in _CANNOT_PAY]
        hold = None
        try:
            stored = await self._ledger.read(read_unfunded_hold)
            if codes and (stored is not None or any(map(self.alerts.is_active, codes))):
                hold = Hold(  # an alert's own message is for the operator, and may name the node
                    message="paid tasks are waiting, because the root cannot make payments",
                    hint=f"they continue when the operator has resolved the alert {codes[0]}",
                )
            if hold != stored:
                await self._ledger.call(HoldUnfunded(hold=hold))
        except LedgerUnavailable as exc:
            log.warning("pay_desk_waits", reason=str(exc))
        except Exception:  # as in ``sweep``, a bug must not stop payments permanently
            log.exception("pay_desk_failed")
        return hold is not None

    def _stand_by(self, held: SenderHeld) -> None:
        """Wait for the claim of another root to expire. Log once per holder."""
        self._poller = None
        if self._active_holder != held.holder:
            self._active_holder = held.holder
            log.info("pay_desk_stands_by", for_holder=held.holder, silent_in_s=round(held.for_s, 1))

    async def _claim(self) -> Poller:
        """Claim the signing key, or raise ``SenderLost`` if another process holds it."""
        await self._chain.finality.detect_dev_chain(self._chain.rpc)
        row = await claim(self._ledger, self._chain, holder=self._settings.holder, chain_id=self._chain_id)
        self._active_holder = None
        settings = self._settings
        outbox = Outbox(
            self._ledger, self._chain, self._signer, chain_id=self._chain_id, epoch=row.epoch, rules=settings.rules
        )
        intervals = Intervals(poll_s=settings.poll_s, sweep_s=settings.sweep_s, idle_s=settings.idle_s)
        self._poller = Poller(
            outbox, self._chain, self._channels, intervals, on_channels=self._on_channels, clock=self._clock
        )
        return self._poller

    def _on_channels(self) -> None:
        self.wake()  # an underfunded channel may have queued a top-up
        self._funding_checked_at = None

    async def _check_funding(self) -> tuple[AlertCondition, ...]:
        """Report payees whose collateral is overdue. Their workers stop requesting tasks."""
        now = self._ledger.steady()
        if self._funding_checked_at is None or now - self._funding_checked_at >= FUNDING_CHECK_INTERVAL_S:
            self._funding_checked_at = now
            waiting = await self._ledger.read(lambda reader: uncovered_tasks(reader, self._signer.address))
            self._waiting_since = {payee: self._waiting_since.get(payee, now) for payee in waiting}
        late = [since for since in self._waiting_since.values() if now - since >= self._settings.rules.final_after_s]
        if not late:
            return ()
        message = (
            f"{len(late)} accounts have waited for up to {(now - min(late)) / 60:.0f} min for their "
            "collateral to become final; their workers have stopped requesting tasks"
        )
        hint = "see the other alerts for the cause; if there are none, check that the chain is producing blocks"
        return (AlertCondition(ChainAlertCode.FUNDING_WAITS, message, hint),)

    def _update_node_status(self, conditions: tuple[AlertCondition, ...]) -> None:
        read_at = self._node_status.read_at
        if self.seen() is not self._last_view:  # each successful query replaces the view
            self._last_view = self.seen()
            read_at = self._ledger.now()
        errors = (condition.message for condition in conditions if condition.code is ChainAlertCode.CHAIN_UNREACHABLE)
        self._node_status = NodeStatus(read_at=read_at, error=next(errors, None))

    def _update_alerts(self, conditions: tuple[AlertCondition, ...]) -> None:
        """Raise alerts for urgent or persistent conditions, and clear the resolved ones."""
        self._update_node_status(conditions)
        now = self._ledger.steady()
        self._condition_since = {
            condition.code: self._condition_since.get(condition.code, now) for condition in conditions
        }
        for condition in conditions:
            age_s = now - self._condition_since[condition.code]
            if condition.urgent or age_s >= self._settings.alert_after_s:
                if not self.alerts.is_active(condition.code):
                    log.error("chain_alert", code=condition.code.value, message=condition.message, hint=condition.hint)
                since = self._ledger.now() - age_s
                self.alerts.begin(condition.code, condition.message, hint=condition.hint, since=since)
        for code in set(ChainAlertCode) - {ChainAlertCode.AUDIT_DIFFERS} - self._condition_since.keys():
            self.alerts.end(code)

    # ── audit ─────────────────────────────────────────────────────────────────────────────────────────────────────

    async def audit_daily(self) -> None:
        """Audit periodically until cancelled. This runs concurrently with ``run``."""
        delay_s = FIRST_AUDIT_S
        while True:
            await asyncio.sleep(delay_s)
            if self._poller is not None:  # only the paying root audits
                delay_s = FIRST_AUDIT_S
                try:
                    await self.audit()
                    delay_s = AUDIT_EVERY_S
                except (RpcUnreachable, RpcError, LedgerUnavailable) as exc:
                    log.warning("chain_not_audited", reason=str(exc))
                except Exception:  # a bug here or in the node must not stop the root
                    log.exception("chain_not_audited")

    def _check_audit(self) -> tuple[AlertCondition, ...]:
        """Report an audit that keeps failing, or that does not end."""
        if self._audit_began_at is None or (age_s := self._clock() - self._audit_began_at) < AUDIT_OVERDUE_S:
            return ()
        message = f"the audit has not finished for {age_s / 3_600:.0f} h, so the ledger is unchecked; payments continue"
        hint = "see chain_not_audited in the log; use an --rpc that allows more or larger log queries"
        return (AlertCondition(ChainAlertCode.AUDIT_OVERDUE, message, hint, urgent=True),)

    async def audit(self) -> AuditReport:
        """Compare the ledger with the chain. A discrepancy raises an alert until a later audit passes."""
        if self._audit_began_at is None:
            self._audit_began_at = self._clock()
        report = await self._auditor.audit()
        self._audit_began_at = None
        if report.differences:
            self.alerts.begin(
                ChainAlertCode.AUDIT_DIFFERS,
                f"ledger and chain differ: {'; '.join(report.differences[:5])}",
                hint="see the log for details; nothing will be paid twice, but find out who else uses this key",
            )
        else:
            self.alerts.end(ChainAlertCode.AUDIT_DIFFERS)
        log.info("chain_audited", block=report.block, tasks=report.tasks, differences=report.differences)
        return report


async def claim(ledger: Ledger, chain: PayerOnChain, *, holder: str, chain_id: int) -> Sender:
    """Claim the exclusive right to sign with the payer's key.

    Raises:
        SenderLost: Another process holds the claim.
        ConfigurationError: The ledger's funds are on another chain or in another contract.
        RpcUnreachable: The node did not respond.
    """
    existing = await read_money(ledger, MoneyReader.sender, chain.payer)
    number, block_hash, balance_wei, nonce = 0, "", 0, 0
    may_have_paid = False
    if existing is None:
        number = await chain.final()
        balance_wei = await chain.balance_wei(number)
        block, latest, pending = await chain.rpc.batch(
            [
                ("eth_getBlockByNumber", [hex(number), False]),
                ("eth_getTransactionCount", [chain.payer, "latest"]),
                ("eth_getTransactionCount", [chain.payer, "pending"]),
            ]
        )
        check_results([block, latest])
        block_hash = block["hash"]
        nonce = max(int(latest, 16), 0 if isinstance(pending, RpcError) else int(pending, 16))
        if nonce:  # tasks that are newer than this process cannot have been paid
            started_at = psutil.Process().create_time()
            may_have_paid = await read_money(ledger, MoneyReader.has_paid_tasks_without_sender, before=started_at)
    else:
        check_same(existing, chain.contract, chain_id)
    op = ClaimSender(
        address=chain.payer,
        holder=holder,
        chain_id=chain_id,
        contract=chain.contract,
        nonce=nonce,
        anchor_number=number,
        anchor_hash=block_hash,
        balance_wei=balance_wei,
        takes_over=ledger.cluster.exclusive,
        may_have_paid=may_have_paid,
    )
    result = await ledger.call(op)
    if isinstance(result, SenderHeld):
        raise SenderLost(result)
    check_same(result, chain.contract, chain_id)
    log.info("sender_claimed", address=chain.payer, epoch=result.epoch, next_nonce=result.next_nonce)
    return result


def check_same(sender: Sender, contract: Address, chain_id: int) -> None:
    """Raise ``ConfigurationError`` unless the sender's funds are in this contract on this chain."""
    if (sender.contract, sender.chain_id) != (contract, chain_id):
        raise ConfigurationError(
            f"this ledger's funds are in {sender.contract} on chain {sender.chain_id}, not in {contract} on {chain_id}",
            hint="use the original --rpc and --contract, another --chain-key, or a new data directory",
        )


def _condition_for(exc: Exception) -> AlertCondition:
    if isinstance(exc, RpcUnreachable):
        hint = "payments and unfunded paid tasks are paused; start the node, or use another --rpc"
        return AlertCondition(ChainAlertCode.CHAIN_UNREACHABLE, f"the Ethereum node is unreachable: {exc}", hint)
    hint = "the query is retried automatically; if this persists, use another --rpc"
    return AlertCondition(ChainAlertCode.CHAIN_REFUSES, f"a chain query failed: {exc}", hint)


@asynccontextmanager
async def open_reconciler(ledger: Ledger, signer: LocalSigner, settings: ChainSettings) -> AsyncIterator[Reconciler]:
    """Open a reconciler, and close its connections on exit. Call its ``run`` method to start paying.

    Raises:
        ConfigurationError: There is no contract at the address, the ledger's funds are elsewhere, or the node lacks
            the state of final blocks.
        RpcUnreachable: The node did not respond, and the chain ID is unknown because the key is new to this ledger.
        RpcError: The node returned an error in the same situation.
    """
    async with open_rpc(settings.url) as rpc:
        sender = await read_money(ledger, MoneyReader.sender, signer.address)
        try:
            chain_id = int(await rpc.call("eth_chainId"), 16)
            code = await rpc.call("eth_getCode", settings.contract, "latest")
        except (RpcUnreachable, RpcError):
            if sender is None:
                raise
            chain_id, code = sender.chain_id, "unknown"  # known chain: run tasks now and pay later
        if sender is not None:
            check_same(sender, settings.contract, chain_id)
        elif code == "0x":
            raise ConfigurationError(
                f"there is no contract at {settings.contract} on chain {chain_id} ({redact_url(settings.url)})",
                hint=add_reset_hint("deploy one, or check --contract and --rpc", chain_id),
            )
        await ledger.call(RequireLimits())
        reconciler = Reconciler(ledger, rpc, signer, settings, chain_id=chain_id)
        if code != "unknown":
            with contextlib.suppress(RpcUnreachable, RpcError):  # an outage is retried, and raises its own alert
                await reconciler.check_node()
        yield reconciler
