"""The worker's side of payments: it signs completions, collects vouchers and stops working when it is not paid."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, suppress
from typing import Final

import structlog
import trio

from swarm.errors import StoreFull
from swarm.model import Cid
from swarm.protocol.identity import Identity
from swarm.protocol.poll import CompletionProof, Done, Grant, SignedVoucher
from swarm.wire.workers import UNPAID, Stall
from swarm.worker.api.enrolment import Member
from swarm.worker.leasing.state_machine import StateMachine
from swarm.worker.payments.channel_watch import watch_channel
from swarm.worker.payments.credit_watch import watch_credit
from swarm.worker.payments.earnings import Earnings, open_earnings
from swarm.worker.payments.sign import prove
from swarm.worker.payments.voucher_store import VOUCHERS_FILE
from swarm.worker.settings import WorkerSettings
from swarm.worker.wake import Wake

log = structlog.get_logger()

HOLD_UNCOVERED: Final = "the payer's collateral does not cover its vouchers, or is being withdrawn"
HOLD_UNPAID: Final = "too many completed tasks are waiting for a voucher"
#: A new worker's first vouchers wait until its collateral is final, which takes up to 19 minutes on Ethereum.
VOUCHERS_OVERDUE_S: Final = 20 * 60.0
UNPAID_HINT: Final = "the operator should check the root's payments and deposit; swarm-worker wallet shows what is owed"


class Payee:
    """The link between the worker's earnings and its tasks. A root may enable payments while the worker runs."""

    def __init__(
        self,
        settings: WorkerSettings,
        identity: Identity,
        member: Member,
        machine: StateMachine,
        *,
        wake: Wake,
        clock: Callable[[], float],
        stack: AsyncExitStack,
    ) -> None:
        #: None if the swarm does not pay with vouchers.
        self.earnings: Earnings | None = None
        self._settings: Final = settings
        self._identity: Final = identity
        self._member: Final = member
        self._machine: Final = machine
        self._wake: Final = wake
        self._clock: Final = clock
        self._enabled: Final = trio.Event()
        self._opening: Final = trio.Lock()
        self._stack: Final = stack

    async def get_earnings(self) -> Earnings | None:
        """Return ``earnings``, opening it first if the swarm has enabled payments. The stack closes it."""
        if self.earnings is None and self._member.settings.ethereum is not None:
            async with self._opening:
                if self.earnings is None:
                    self.earnings = await self._stack.enter_async_context(self._open_earnings())
                if self.earnings is not None:
                    self._enabled.set()
        return self.earnings

    def _open_earnings(self) -> AbstractAsyncContextManager[Earnings | None]:
        return open_earnings(
            self._member.settings.ethereum,
            self._identity.directory / VOUCHERS_FILE,
            address=self._identity.address,
            payout=self._settings.payout,
            root_url=self._member.url,
            seen=self._machine.acknowledge_voucher,
            max_unpaid=self._settings.max_unpaid,
            trust=self._set_paying,
        )

    async def sign(self, grant: Grant, cid: Cid) -> CompletionProof | None:
        """Record the reward that a grant promises, and sign its completion. May raise ``StoreFull``."""
        if grant.task.voucher_wei is not None and (earnings := await self.get_earnings()) is not None:
            await earnings.expect(grant, cid)
        payout, network_id = self._settings.payout or self._identity.address, self._member.settings.swarm.network_id
        return await prove(grant, cid, identity=self._identity, payout=payout, network_id=network_id)

    async def accept_vouchers(self, vouchers: Iterable[SignedVoucher]) -> None:
        with suppress(StoreFull):  # the root resends vouchers until they are stored
            if (earnings := await self.get_earnings()) is not None:
                await earnings.take(vouchers)

    async def save_iou(self, done: Done, iou: str) -> None:
        try:
            if (earnings := await self.get_earnings()) is not None:
                await earnings.save_iou(done, iou)
        except StoreFull as exc:  # the voucher store could not be created
            log.warning("iou_not_kept", task_id=done.task, reason=str(exc))

    def awaits_pay(self, done: Done) -> bool:
        """Return whether a voucher is still due for a result."""
        return self.earnings is not None and self.earnings.awaits(done)

    async def watch_collateral(self) -> None:
        """Wait until payments are enabled, and then watch the channel and the payout address if a node is known."""
        await self._enabled.wait()
        earnings = self.earnings
        if earnings is not None and (node := self._settings.rpc or earnings.swarm_rpc) is not None:
            account = earnings.account
            async with trio.open_nursery() as nursery:
                if account.shared:  # the worker's own key accepts every payment
                    nursery.start_soon(watch_credit, node, account)
                key = self._identity.eth_key
                await watch_channel(node, account, lambda: earnings.last, key=key, trust=self._set_covered)

    def _set_paying(self, is_paying: bool) -> None:
        """Stop or resume requesting tasks, depending on the vouchers. A stop is normal until they are overdue."""
        self._machine.throttle.unpaid_since = None if is_paying else self._clock()
        if is_paying:
            self._machine.throttle.resume(HOLD_UNPAID)
        else:
            stall = Stall(code=UNPAID, message=HOLD_UNPAID, hint=UNPAID_HINT)
            self._machine.throttle.stall(HOLD_UNPAID, stall, since=self._clock() + VOUCHERS_OVERDUE_S)
        self._wake.notify()

    def _set_covered(self, is_covered: bool) -> None:
        """Decline or accept channel tasks, depending on the collateral. Other tasks do not rely on it."""
        stall = Stall(code=UNPAID, message=f"{HOLD_UNCOVERED}, so it takes no channel tasks", hint=UNPAID_HINT)
        self._machine.throttle.decline_vouchers(None if is_covered else stall)
        self._wake.notify()
