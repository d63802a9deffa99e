"""Tracking of the rewards that grants promise and the vouchers that pay them.

A rejected voucher is logged and ignored. Work continues, and the next voucher lists the same tasks again. Stored
vouchers do not depend on the root: ``swarm-worker redeem`` needs only the data directory.
"""

from __future__ import annotations

import contextlib
import ipaddress
import time
from collections.abc import AsyncIterator, Callable, Iterable
from functools import partial
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

import structlog
import trio

from swarm.errors import StoreFull
from swarm.eth.vouchers import Escrow
from swarm.model import Address, Cid, TaskId
from swarm.protocol.poll import Done, Grant, SignedVoucher, VoucherTask
from swarm.wire import EthereumSettings
from swarm.worker.payments.voucher_checks import Account, Expected, Objection, VerifiedVoucher, check_voucher
from swarm.worker.payments.voucher_store import VoucherStore, open_voucher_store

log = structlog.get_logger()

#: Few tasks are funded this often.
_MAX_GENERATION: Final = 16


def account_of(ethereum: EthereumSettings | None, *, address: Address, payout: Address | None) -> Account | None:
    """Return the worker's payment account, or None if the swarm has no payer.

    Args:
        ethereum: the Ethereum section of the signed settings.
        address: the worker's address.
        payout: a different address to pay, which other workers may share.
    """
    if ethereum is None or ethereum.payer is None:
        return None
    return Account(
        escrow=Escrow(chain_id=ethereum.chain_id, address=ethereum.contract),
        payer=ethereum.payer,
        payee=payout or address,
        shared=payout is not None and payout != address,
    )


class Earnings:
    """The worker's unpaid tasks and accepted vouchers.

    Args:
        store: the voucher store.
        account: the channel whose vouchers are accepted.
        seen: called with the latest accepted voucher.
        swarm_rpc: the node URL from the swarm's settings.
        max_unpaid: the number of accepted but unpaid tasks at which the worker stops requesting more.
        trust: called with False to stop requesting tasks, and with True to resume.
    """

    def __init__(
        self,
        store: VoucherStore,
        account: Account,
        *,
        seen: Callable[[SignedVoucher], None],
        swarm_rpc: str | None = None,
        max_unpaid: int,
        trust: Callable[[bool], None],
    ) -> None:
        #: The node URL from the swarm's settings, if it is safe to contact.
        self.swarm_rpc: Final = swarm_rpc
        self._max_unpaid: Final = max_unpaid
        self._trust: Final = trust
        self._unpaid: Final[set[TaskId]] = set()
        self._expecting: Final[set[TaskId]] = set()
        self._store: Final = store
        self.account: Final = account
        self._on_voucher: Final = seen
        self._lock: Final = trio.Lock()
        self.last = store.last_voucher(account.escrow, account.payer, account.payee)
        if self.last is not None:
            seen(_to_wire(self.last))

    async def expect(self, grant: Grant, result: Cid) -> None:
        """Record the reward for a completed task, if it is paid by voucher.

        Raises:
            StoreFull: the disk is full. The task must be released, or a restarted worker would reject its voucher.
        """
        if grant.task.voucher_wei is None or grant.task.generation is None:
            return
        expected = Expected(result=result, reward_wei=int(grant.task.voucher_wei))
        self._expecting.add(grant.task.id)
        await self._store.expect(grant.task.id, grant.task.generation, expected)

    def settled(self, task: TaskId, *, accepted: bool) -> None:
        """Count a task as unpaid if the root accepted its result."""
        if task not in self._expecting:
            return
        self._expecting.discard(task)
        if accepted:
            self._unpaid.add(task)
            if len(self._unpaid) == self._max_unpaid:
                log.warning("work_unpaid", tasks=len(self._unpaid), payer=self.account.payer)
                self._trust(False)

    @property
    def voucher(self) -> SignedVoucher | None:
        """The latest voucher, in the form that is sent to the root."""
        return None if self.last is None else _to_wire(self.last)

    async def save_iou(self, done: Done, iou: str) -> None:
        """Keep the IOU for a result, in case the root is restored from a backup that lacks it."""
        try:
            await self._store.save_iou(self.account.payer, done, iou)
        except StoreFull as exc:
            log.warning("iou_not_kept", task_id=done.task, reason=str(exc))  # retried with the next one

    async def list_ious(self, *, after_fence: int) -> list[str]:
        """Return the IOUs for leases with higher fences, starting with those that a voucher covers."""
        return await self._store.list_ious(self.account.payer, after_fence=after_fence)

    def reset_unpaid(self) -> None:
        """Stop counting the unpaid tasks, so that their results can be delivered again to a restored root."""
        self._unpaid.clear()
        self._trust(True)

    def awaits(self, done: Done) -> bool:
        """Check whether a voucher is still expected for a result."""
        return done.proof is not None and self._store.expected(done.task, done.proof.generation) is not None

    async def take(self, vouchers: Iterable[SignedVoucher]) -> None:
        """Verify vouchers and store the valid ones."""
        async with self._lock:
            for signed in vouchers:
                await self._accept(signed)

    async def _accept(self, signed: SignedVoucher) -> None:
        check = partial(check_voucher, signed, self.account, last=self.last, expected=self._store.expected)
        checked = await trio.to_thread.run_sync(check)  # the first call spends 0.5 s importing crypto libraries
        context = {"payer": signed.payer, "cumulative_wei": signed.cumulative_wei, "tasks": len(signed.tasks)}
        if checked is None:
            return
        if isinstance(checked, Objection):
            log.warning("voucher_refused", **context, why=checked.why)
            return
        paid = [key for item in signed.tasks for key in self._find_expected(item, was_restored=bool(signed.since_root))]
        try:
            await self._store.save_voucher(checked, tasks=paid)
        except StoreFull as exc:
            log.warning("voucher_not_kept", **context, reason=str(exc))  # the next voucher covers these tasks too
            return
        self.last = checked
        self._expecting.difference_update(task for task, _ in paid)
        self._unpaid.difference_update(task for task, _ in paid)
        if len(self._unpaid) < self._max_unpaid:
            self._trust(True)
        self._on_voucher(_to_wire(checked))
        log.info("voucher_taken", **context)

    def _find_expected(self, item: VoucherTask, *, was_restored: bool) -> list[tuple[TaskId, int]]:
        """Return the promises that a voucher's entry keeps. A restored root may pay under another generation."""
        generations = {item.generation, *(range(1, _MAX_GENERATION) if was_restored else ())}
        kept = Expected(result=item.result, reward_wei=int(item.reward_wei))
        return [(item.task, each) for each in generations if self._store.expected(item.task, each) == kept]


@contextlib.asynccontextmanager
async def open_earnings(
    ethereum: EthereumSettings | None,
    path: Path,
    *,
    address: Address,
    payout: Address | None,
    root_url: str,
    seen: Callable[[SignedVoucher], None],
    max_unpaid: int,
    trust: Callable[[bool], None],
) -> AsyncIterator[Earnings | None]:
    """Open the voucher store and yield the worker's earnings, or None if the swarm has no payer.

    Args:
        ethereum: the Ethereum section of the signed settings.
        path: the voucher database, which is created if necessary.
        address: the worker's address.
        payout: a different address to pay.
        root_url: the URL of the root that supplied the settings.
        seen: called with the latest accepted voucher.
        max_unpaid: the number of accepted but unpaid tasks at which the worker stops requesting more.
        trust: called with False to stop requesting tasks, and with True to resume.
    """
    account = account_of(ethereum, address=address, payout=payout)
    if account is None or ethereum is None:
        yield None
        return
    async with open_voucher_store(path, clock=time.time) as store:
        rpc = _safe_rpc_url(ethereum.rpc, root_url)
        try:
            await store.note_account(account, rpc=rpc)
        except StoreFull as exc:
            log.warning("account_not_kept", reason=str(exc))  # vouchers are still stored once there is space
        yield Earnings(store, account, seen=seen, swarm_rpc=rpc, max_unpaid=max_unpaid, trust=trust)


def _to_wire(verified: VerifiedVoucher) -> SignedVoucher:
    """Convert a voucher to the form sent to the root, which omits the tasks."""
    voucher = verified.voucher
    return SignedVoucher(
        chain_id=verified.escrow.chain_id,
        contract=verified.escrow.address,
        payer=voucher.requester,
        payee=voucher.worker,
        cumulative_wei=str(voucher.cumulative_wei),
        tasks_root="0x" + voucher.tasks_root.hex(),
        signature="0x" + verified.signature.hex(),
    )


def _safe_rpc_url(rpc: str | None, root_url: str) -> str | None:
    """Return the node URL from the swarm's settings if it is valid and safe.

    To prevent SSRF, a root with a public address may not point the worker at a private one.
    """
    try:
        if rpc is None or (_is_private(rpc) and not _is_private(root_url)):
            return None
        parts = urlsplit(rpc)
        return rpc if parts.scheme in ("http", "https") and parts.hostname and parts.port != 0 else None
    except ValueError:  # an invalid URL; continue without a node
        return None


def _is_private(url: str) -> bool:
    host = urlsplit(url).hostname or ""
    try:
        return not ipaddress.ip_address(host).is_global
    except ValueError:
        return host == "localhost" or host.endswith((".localhost", ".local", ".internal")) or "." not in host
