"""Are a result's rows on the page that was stored with it? Asked of some results, before they count.

Only of jobs that want it (``acceptance: spot-check``); for all others this costs nothing. What can't be told, such as
of a kind that makes no rows of pages, counts as it does without a look. Some results wait for a second worker's.
"""

from __future__ import annotations

import hashlib
import random
import time
from collections.abc import Callable, Mapping, Sequence, Set
from itertools import islice
from typing import Any, Final

import attrs
import msgspec
import orjson
import structlog

from rendezvous.api.metrics import Metrics
from rendezvous.fleet import Fleet
from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import DoneItem
from rendezvous.ledger.readers.workers import CheckedTask
from rendezvous.ledger.state.shared_rate_limit import EVERYWHERE
from rendezvous.page_parser import PATIENCE_S, PageParser, ParserBusy
from rendezvous.policy.spot_checks import compare, share_checked, share_fetched
from rendezvous.store import RootStore
from swarm.api.results import MAX_CONTENT_BYTES
from swarm.content.manifest import UrlOutcome, decode_manifest
from swarm.errors import ContentMismatch, MalformedInput
from swarm.extract.encodings import charset_of
from swarm.extract.mentions import leaves
from swarm.model import Address, Refusal, RefusalCode
from swarm.urls.canonical import host_of
from swarm.urls.scope import matches
from swarm.wire import MAX_MANIFEST_BYTES

#: The kinds whose rows are what selectors find on a page.
SCRAPE: Final = "scrape"
CRAWL: Final = "crawl-page"
#: How much of a value a sentence shows.
SHOWN_CHARACTERS: Final = 60
#: What a schema says of a row, in words of its own.
VERDICT: Final = frozenset({"_reason", "_detail"})
#: So many values of a result are looked for on its whole page.
MOST_VALUES: Final = 1_000
#: What a worker hears of a result while others are before it; it reports it again after two seconds.
LATER: Final = Refusal(
    RefusalCode.RATE_LIMITED, "its rows are looked up first, after those of others: report it again", 2.0
)

log = structlog.get_logger()


@attrs.frozen
class Difference:
    """How a result differs from its pages, as a clause; empty where it doesn't.

    Args:
        why: the clause.
        may_be_misread: whether all that it says is on its pages, though elsewhere.
    """

    why: str = ""
    may_be_misread: bool = False


class SpotChecks:
    """Looks at results.

    Args:
        ledger: knows which tasks want it, and how a worker's results were so far.
        store: has results and pages.
        metrics: counts what was found.
        fleet: knows who could fetch a page, too.
        chance: a number from 0 to 1.
        clock: monotonic seconds.
    """

    def __init__(
        self,
        ledger: Ledger,
        store: RootStore,
        metrics: Metrics,
        fleet: Fleet,
        *,
        chance: Callable[[], float] = random.random,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._ledger: Final = ledger
        self._store: Final = store
        self._metrics: Final = metrics
        self._fleet: Final = fleet
        self._chance: Final = chance
        self._clock: Final = clock
        self._parser: Final = PageParser()

    async def aclose(self) -> None:
        """End what parses."""
        await self._parser.aclose()

    async def look(self, reported: Sequence[DoneItem | Refusal], *, worker: WorkerRef) -> list[DoneItem | Refusal]:
        """The same results, with what was found of those that were looked at.

        Raises:
            SwarmError: ledger or store can't be asked now.
        """
        tasks = [item.task for item in reported if isinstance(item, DoneItem) and item.verified]
        if not tasks or not self._ledger.has_spot_checks:
            return list(reported)
        found_right, asked = await self._ledger.read(lambda reader: reader.to_check(worker, tasks), brief=True)
        looked: list[DoneItem | Refusal] = []
        began = self._clock()
        for item in reported:
            task, chance = None if isinstance(item, Refusal) else asked.get(item.task), self._chance()
            if isinstance(item, Refusal) or task is None or not (task.earlier or chance < share_checked(found_right)):
                looked.append(item)
            elif self._clock() - began > PATIENCE_S:  # the worker's other leases wait for this turn
                looked.append(LATER)
            else:
                is_first = not task.earlier and chance < share_fetched(found_right)
                looked.append(await self._look(item, task, worker=worker.address, is_first=is_first))
        return looked

    async def _look(self, item: DoneItem, task: CheckedTask, *, worker: Address, is_first: bool) -> DoneItem | Refusal:
        rows: list[Mapping[str, Any]] = []
        try:
            difference = await self._difference(item, task, rows)
        except ParserBusy:
            return LATER
        found = "unclear" if difference is None else "refuted" if difference.why else "right"
        self._metrics.count("swarm_spot_checks_total", found=found)
        if difference is None:
            return item
        if difference.why:
            seen = {"why": difference.why, "may_be_misread": difference.may_be_misread}
            log.warning("result_refuted", task_id=item.task, worker=worker, result=item.cid, **seen)
            # where it leads may be invented, too
            return msgspec.structs.replace(
                item, refuted=difference.why, may_be_misread=difference.may_be_misread, links=None
            )
        item = msgspec.structs.replace(item, is_right=True)
        others = await self._others(task) if is_first or task.earlier else set()
        item = beside_others(item, task, rows, worker=worker, others=others, is_first=is_first)
        for address in (address for fence, address, _ in task.earlier if fence in item.alone):
            log.warning("page_differs", task_id=item.task, worker=address)
        return item

    async def _others(self, task: CheckedTask) -> set[Address]:
        """Whose workers could fetch the page, too; nobody's where a site would know the visitor."""
        if task.requires.profile is not None or task.requires.session is not None:
            return set()
        now, hosts = self._ledger.now(), (EVERYWHERE, host_of(task.urls[0]))
        found = await self._ledger.read(lambda reader: reader.quarantines(now=now), brief=True)
        kept_off = {one.worker for one in found if one.host in hosts}
        return self._fleet.addresses_for(task.kind, task.requires, but_not=kept_off)

    async def _difference(self, item: DoneItem, task: CheckedTask, rows: list[Mapping[str, Any]]) -> Difference | None:
        """How the result differs from its pages; None where nobody can tell.

        What the pages give is added to ``rows``.

        Raises:
            ParserBusy: ask again later.
        """
        if task.kind not in (SCRAPE, CRAWL) or not task.spec.get("extract"):
            return None
        is_clear = False
        try:
            body = item.manifest or await self._store.read(item.cid, MAX_MANIFEST_BYTES)
            outcomes = decode_manifest(body or b"").outcomes
            for outcome in outcomes:
                if outcome.url not in task.urls:
                    return Difference(f"it has a page of {outcome.url}, which the task doesn't ask for")
                difference = None if outcome.reason is not None else await self._compare(outcome, task, rows)
                if difference is not None and difference.why:
                    return difference
                is_clear = is_clear or difference is not None
        except (ContentMismatch, MalformedInput):  # what is stored was damaged since
            return None
        return Difference() if is_clear else None

    async def _compare(
        self, outcome: UrlOutcome, task: CheckedTask, found: list[Mapping[str, Any]]
    ) -> Difference | None:
        """The same of one page."""
        records, content_type = outcome.records, outcome.headers.get("content-type", "")
        if {ref.cid for ref in (records, outcome.body) if ref is not None} & set(outcome.taken_over):
            return None  # of an earlier crawl, which was looked at then
        if records is None and (task.kind == SCRAPE or "html" not in content_type):
            return None if task.kind == CRAWL else Difference("it has no rows")
        if outcome.body is None:
            return None if outcome.change == "gone" else Difference(f"the page {outcome.url} isn't stored with it")
        page = await self._store.read(outcome.body.cid, MAX_CONTENT_BYTES)
        if page is None:
            return None
        final_url, spec = outcome.final_url or outcome.url, task.spec
        if (globs := tuple(spec.get("extract_from", ()))) and records is None and not matches(final_url, globs):
            return None
        how = {"charset": charset_of(content_type), "content_type": content_type or None}
        asked: dict[str, Any] = {
            **how,
            "selectors": spec["extract"],
            "base_url": final_url,
            "each": spec.get("each"),
            **({"schema": spec["schema"]} if spec.get("schema") is not None else {}),
            **({"links": {"url": final_url, "is_sitemap": spec.get("is_sitemap", False)}} if records is None else {}),
        }
        answer = await self._parser.parse(asked, page)
        if answer is None or "error" in answer[0]:
            return None
        said, lines = answer
        rows = rows_of(lines[: len(lines) - said["links_bytes"]])
        if task.kind == CRAWL and (not said["found"] or not set(spec.get("require", ())) <= set(said["found"])):
            rows = []
        if records is None:
            is_list = spec.get("is_sitemap") or not orjson.loads(lines[len(lines) - said["links_bytes"] :]).get("names")
            return Difference(difference_of([], [] if is_list else rows), may_be_misread=True)
        found += rows
        stored = await self._store.read(records.cid, MAX_CONTENT_BYTES)
        if stored is None:
            return None
        try:
            said_rows = rows_of(stored)
        except ValueError:
            return Difference("its rows aren't JSON objects, one a line")
        why = difference_of(said_rows, rows)
        return Difference(why, may_be_misread=bool(why) and await self._has(page, how, strange(said_rows, rows)))

    async def _has(self, page: bytes, how: Mapping[str, str | None], values: Sequence[str]) -> bool:
        """Whether a page has these values anywhere."""
        answer = await self._parser.parse({**how, "values": values}, page)
        return answer is None or answer[0].get("mentions", True)


def rows_of(lines: bytes) -> list[dict[str, Any]]:
    """The rows of a page.

    Raises:
        ValueError: they aren't JSON objects, one a line.
    """
    rows = [orjson.loads(line) for line in lines.splitlines()]
    if not all(isinstance(row, dict) for row in rows):
        raise ValueError
    return rows


def beside_others(
    item: DoneItem,
    task: CheckedTask,
    rows: Sequence[Mapping[str, Any]],
    *,
    worker: Address,
    others: Set[Address],
    is_first: bool,
) -> DoneItem:
    """A result beside those of the workers that fetched the page before; it waits where one more has to.

    Args:
        item: the result, which is what its page says.
        task: what it is of.
        rows: what it gives.
        worker: whose it is.
        others: whose workers could fetch the page.
        is_first: a second worker is to fetch it, whatever it says.
    """
    before = {address for _, address, _ in task.earlier}
    view = view_of(rows)
    if worker in before or not item.has_news:  # nobody else came, or there is nothing to compare
        return item
    if item.accepted and task.on_channels:  # a voucher has paid for it: a second worker's would be paid, too
        return item
    compared = compare(view, [seen for _, _, seen in task.earlier])
    if (compared.is_open or (is_first and view)) and others - before - {worker}:
        return msgspec.structs.replace(item, waits=view, links=None)
    agreed, alone = ([task.earlier[place][0] for place in places] for places in (compared.agreed, compared.alone))
    return msgspec.structs.replace(item, agreed=tuple(agreed), alone=tuple(alone))


def view_of(rows: Sequence[Mapping[str, Any]]) -> dict[str, str]:
    """What each field gave in all rows, as a digest."""
    fields = dict.fromkeys(name for row in rows for name, value in row.items() if value not in (None, "", []))
    given = {name: orjson.dumps([row.get(name) for row in rows], option=orjson.OPT_SORT_KEYS) for name in fields}
    return {name: hashlib.blake2b(values, digest_size=8).hexdigest() for name, values in given.items()}


def difference_of(said: Sequence[Mapping[str, Any]], found: Sequence[Mapping[str, Any]]) -> str:
    """The first difference between the rows of a result and those of its page, as a clause; empty without one."""
    if len(said) != len(found):
        return f"it has {len(said)} rows where its page has {len(found)}"
    for one, other in zip(said, found, strict=True):
        for name in dict.fromkeys((*other, *one)):
            if one.get(name) != other.get(name):
                return f"{name} is {_shown(one.get(name))} where its page says {_shown(other.get(name))}"
    return ""


def strange(said: Sequence[Mapping[str, Any]], found: Sequence[Mapping[str, Any]]) -> list[str]:
    """What the rows of a result say and those of its page don't."""
    known = {value for row in found for value in leaves(row)}
    values = (value for row in said for name in row.keys() - VERDICT for value in leaves(row[name]))
    return list(islice((value for value in values if value not in known), MOST_VALUES))


def _shown(value: Any) -> str:
    text = orjson.dumps(value).decode()
    return text if len(text) <= SHOWN_CHARACTERS else f"{text[:SHOWN_CHARACTERS]}…"
