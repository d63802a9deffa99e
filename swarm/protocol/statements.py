"""The statement in which a worker tells a restored root about the work that the backup lacks."""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import Meta

from swarm.protocol.poll import IouText, SignedVoucher
from swarm.wire import Count, Fence, Request, Response, TaskIdText

#: Entries per list in one page. The ledger records a page in one transaction.
MAX_PAGE_ENTRIES: Final = 250
#: Workers keep an IOU for this long. It matters only if the root is restored from a backup that is older than it.
IOU_TTL_S: Final = 30 * 86_400.0


class KeptResult(Request, frozen=True):
    """A task whose result the worker can deliver without running it again."""

    task: TaskIdText
    fence: Fence


class Statement(Request, frozen=True):
    """One page of a statement. The first may be empty, to learn what the root needs. Pages can be repeated."""

    results: Annotated[tuple[KeptResult, ...], Meta(max_length=MAX_PAGE_ENTRIES)] = ()
    #: The IOUs from poll responses, starting with those that the voucher covers.
    ious: Annotated[tuple[IouText, ...], Meta(max_length=MAX_PAGE_ENTRIES)] = ()
    #: The worker's latest voucher.
    voucher: SignedVoucher | None = None
    is_last: bool = False


class StatementRequest(Response, frozen=True):
    """The part of a worker's history that the root needs."""

    #: Send the results and IOUs of leases with higher fences. Absent if the root needs nothing more.
    after_fence: Count | None = None
