"""Spot checks, which extract a result's rows again from its stored pages and compare them.

A shrinking sample of every untrusted worker's pages is parsed again. In jobs with ``acceptance: spot-check``, some
results are also held back until a second worker has fetched the same page. A result that cannot be checked, for example
because its task kind extracts no rows, is accepted.

Another version of an executor or of its libraries may read a page differently, so the requester gets the root's rows
instead of any that differ. Values that are not on the page are rejected and not paid. They count towards a ban, unless
the worker runs another approved version.
"""

from __future__ import annotations

import random
import time
from collections.abc import Callable, Iterable, Mapping, Sequence, Set
from itertools import islice
from typing import Any, Final, NamedTuple

import attrs
import msgspec
import orjson
import structlog
from cachetools import LRUCache

from rendezvous.api.families.base import AWAITS_WORKERS, RequestedChecks
from rendezvous.api.metrics import Metrics
from rendezvous.apps.crawler.ledger.crawl_reader import CrawlReader
from rendezvous.apps.crawler.ledger.frontier.queue import SINCE
from rendezvous.apps.crawler.ledger.repairs import SaveRepairedResults
from rendezvous.apps.crawler.page_parser import PageParser, ParserBusy
from rendezvous.apps.crawler.refetches import cross_check, mark_misread
from rendezvous.fleet.registry import Fleet
from rendezvous.fleet.worker import Worker
from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import DoneItem, Granted
from rendezvous.ledger.policy.families import PAGE
from rendezvous.ledger.policy.retry import PASSED_OVER_S
from rendezvous.ledger.policy.spot_checks import REFETCH_UNTIL, check_rate, refetch_rate
from rendezvous.ledger.readers.workers import CheckedTask
from rendezvous.ledger.state.shared_rate_limit import EVERYWHERE
from rendezvous.store.manifests import load_manifest
from rendezvous.store.port import RootStore
from swarm.apps.crawler.web.encodings import charset_of
from swarm.client.results import MAX_CONTENT_BYTES
from swarm.content.manifest import ContentRef, UrlOutcome, decode_manifest, encode_manifest
from swarm.content.steps import get_row_selector, is_paginated, selectors_of
from swarm.errors import ContentMismatch, MalformedInput
from swarm.ipfs import cid
from swarm.model import Address, Cid, Refusal, RefusalCode, TaskId
from swarm.system.net.urls import host_of
from swarm.wire import TaskBody

#: Task kinds whose rows are extracted by selectors.
SCRAPE: Final = "scrape"
CRAWL: Final = "crawl-page"
#: Maximum length of a value quoted in a message.
MAX_QUOTED_CHARACTERS: Final = 60
#: Fields added by schema validation, whose values do not come from the page.
VALIDATION_FIELDS: Final = frozenset({"_reason", "_detail"})
#: Maximum number of values to search for in a page.
MAX_SEARCHED_VALUES: Final = 1_000
#: The number of worker boots whose checks are remembered. A forgotten worker is checked like a new one.
MAX_RECORDS: Final = 20_000
#: The time that one poll may spend on checks. The worker's other leases are waiting for its response.
MAX_CHECK_S: Final = 5.0
#: The response when the checker is busy. The worker reports the result again after two seconds.
RETRY_LATER: Final = Refusal(
    RefusalCode.RATE_LIMITED, "the root is busy spot-checking other results; report this one again", 2.0
)

log = structlog.get_logger()


class PageRows(NamedTuple):
    """The rows that the root extracts from a page, as an outcome stores them."""

    lines: bytes | None
    valid: int


@attrs.frozen
class Difference:
    """A difference between a result and its pages.

    Args:
        description: a description of the difference, or an empty string if they match.
        may_be_misread: whether every reported value appears somewhere on the page, which suggests a parsing difference.
        expected: the page's rows, if the result is well-formed and only its rows differ.
        is_excused: whether values that are not on the page may come from another version of the executor.
        is_amended: whether the result is accepted with the root's rows instead of its own.
    """

    description: str = ""
    may_be_misread: bool = False
    expected: PageRows | None = None
    is_excused: bool = False
    is_amended: bool = False


@attrs.define
class _ParserRecord:
    """The checks of one boot of a worker, in jobs without second fetches. A restart may have changed its parser."""

    #: The results since the last difference. Unchecked ones count too, because the root pays for every check.
    streak: int = 0
    #: The results that were checked and accepted. A worker's pages beyond this number were not all checked.
    checked: int = 0
    has_unchecked: bool = False


class SpotChecks:
    """The spot checker.

    Args:
        ledger: records which tasks need checks, and each worker's previous checks.
        store: holds results and pages.
        metrics: counts the verdicts.
        fleet: used to find a second worker for a page.
        chance: returns a random number between 0 and 1.
        clock: returns monotonic time.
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
        self._parser: Final = PageParser(niceness=0)
        self._records: Final[LRUCache[tuple[WorkerRef, str], _ParserRecord]] = LRUCache(MAX_RECORDS)

    async def aclose(self) -> None:
        """Stop the parser process."""
        await self._parser.aclose()

    def prepare(self, granted: Iterable[Granted], *, worker: WorkerRef) -> None:
        """Start the parser if these grants will need it, so that its imports overlap with the first download."""
        if worker.address not in self._fleet.trusted and any(_extracts_rows(grant.task) for grant in granted):
            self._parser.warm_up()

    async def check(
        self, reported: Sequence[DoneItem | Refusal], requested: RequestedChecks, *, worker: WorkerRef, boot: str
    ) -> list[DoneItem | Refusal]:
        """Spot-check a sample of the results, and return all of them with any verdicts attached.

        Raises:
            SwarmError: the ledger or the store is unavailable.
        """
        results = list(reported)
        if pages := requested.select(PAGE):
            results = await self._check_pages(results, pages, worker, requested.passed)
        others = {
            index: item
            for index, item in enumerate(results)
            if isinstance(item, DoneItem) and item.is_extracted and item.task not in requested.tasks
        }
        if others and worker.address not in self._fleet.trusted:
            for index, checked in (await self._check_rows(others, worker, boot)).items():
                results[index] = checked
        return results

    async def _check_rows(
        self, items: Mapping[int, DoneItem], worker: WorkerRef, boot: str
    ) -> dict[int, DoneItem | Refusal]:
        """Parse a sample of the pages again, and return their results by the same keys.

        The pages are taken in the order of their chances, so that a mismatch extends the sample to the rest.
        """
        record = self._records.setdefault((worker, boot), _ParserRecord())
        results: dict[int, DoneItem | Refusal] = {}
        started_at = self._clock()
        for chance, index in sorted((self._chance(), index) for index in items):
            if chance >= check_rate(record.streak):
                record.has_unchecked = True
                record.streak += len(items) - len(results)
                break
            is_late = self._clock() - started_at > MAX_CHECK_S
            results[index] = RETRY_LATER if is_late else await self._check_sample(items[index], worker, record)
        return results

    async def _check_sample(self, item: DoneItem, worker: WorkerRef, record: _ParserRecord) -> DoneItem | Refusal:
        _, tasks = await self._ledger.read(
            lambda reader: reader.spot_check_tasks(worker, [item.task], acceptance="trust"), brief=True
        )
        if item.task not in tasks:  # the lease has ended
            return item
        difference = await self._parse_again(item, tasks[item.task], []) or Difference()
        if isinstance(difference, Refusal):
            return difference
        record.streak = 0 if difference.description or difference.is_amended else record.streak + 1
        if difference.description:
            return _refute(item, difference, worker.address, checked=0 if record.has_unchecked else record.checked)
        record.checked += 1
        return item

    async def _check_pages(
        self,
        reported: Sequence[DoneItem | Refusal],
        candidates: Mapping[TaskId, CheckedTask],
        worker: WorkerRef,
        passed: int,
    ) -> list[DoneItem | Refusal]:
        is_trusted = any(worker.address in task.trusted for task in candidates.values())
        suspects = await self._ledger.read(lambda reader: reader.list_suspects(), brief=True) if is_trusted else set()
        returning = self._fleet.list_returning()
        results: list[DoneItem | Refusal] = []
        started_at = self._clock()
        for item in reported:
            if isinstance(item, Refusal) or item.task not in candidates:
                results.append(item)
            elif returning and await self._awaits_workers(candidates[item.task], worker.address, returning):
                results.append(AWAITS_WORKERS)  # before sampling, or a retry would be another chance to escape it
            elif self._clock() - started_at > MAX_CHECK_S:
                results.append(RETRY_LATER)
            else:
                results.append(await self._sample_page(item, candidates[item.task], worker.address, passed, suspects))
        return results

    async def _awaits_workers(self, task: CheckedTask, worker: Address, returning: Sequence[Worker]) -> bool:
        """Return whether every worker that could give another opinion on a page is about to reconnect."""
        parties = task.parties | {worker}
        absent = {other.ref.address for other in returning if _can_check(other, task)}
        return bool(absent - parties) and not await self._find_other_workers(task) - parties

    async def _sample_page(
        self, item: DoneItem, task: CheckedTask, worker: Address, passed: int, suspects: Set[Address]
    ) -> DoneItem | Refusal:
        chance = self._chance()
        if task.previous or (suspects and suspects & await self._find_other_workers(task)):
            chance = 0.0  # a trusted worker's pages are the known answers that a suspect is tested against
        is_sampled = chance < max(check_rate(passed), refetch_rate(passed))
        if not is_sampled and not _names_other_version(item, task):
            return item
        rows: list[Mapping[str, Any]] = []
        difference = await self._parse_again(item, task, rows)
        if isinstance(difference, Refusal):
            return difference
        if difference is not None and difference.description:
            item = _refute(item, difference, worker, checked=0 if passed > REFETCH_UNTIL else None)
            if not difference.may_be_misread:
                return item
            return mark_misread(item, task, rows, worker=worker, others=await self._find_other_workers(task))
        if difference is None and not task.previous:
            return item
        item = msgspec.structs.replace(item, is_right=is_sampled)  # a longer streak means fewer second fetches
        return await self._compare_fetches(item, task, rows, worker) if chance < refetch_rate(passed) else item

    async def _compare_fetches(
        self, item: DoneItem, task: CheckedTask, rows: Sequence[Mapping[str, Any]], worker: Address
    ) -> DoneItem:
        others = await self._find_other_workers(task)
        if task.previous and self._ledger.now() - task.previous[-1].at > PASSED_OVER_S:
            others &= task.parties  # the rest have had their chance
        item = cross_check(item, task, rows, worker=worker, others=others)
        for held in task.previous:
            if held.fence in item.alone:
                log.warning("page_differs", task_id=item.task, worker=held.sighting.worker)
        if item.unchecked is not None and not task.can_refetch:
            log.warning("refetch_unfunded", task_id=item.task, worker=worker)
        return item

    async def _parse_again(
        self, item: DoneItem, task: CheckedTask, rows: list[Mapping[str, Any]]
    ) -> Difference | Refusal | None:
        """Call ``_compare_result``, and count its verdict."""
        try:
            difference = await self._compare_result(item, task, rows)
        except ParserBusy:
            return RETRY_LATER
        verdict = "unclear" if difference is None else "refuted" if difference.description else "right"
        self._metrics.count("swarm_spot_checks_total", found=verdict)
        return difference

    async def _find_other_workers(self, task: CheckedTask) -> set[Address]:
        """Return the addresses of workers that could fetch the page. Tasks with a profile or session have none."""
        if task.requires.profile is not None or task.requires.session is not None:
            return set()
        now, host = self._ledger.now(), host_of(task.urls[0])
        quarantines = await self._ledger.read(lambda reader: reader.quarantines(now=now), brief=True)
        excluded = {quarantine.worker for quarantine in quarantines if quarantine.host in (EVERYWHERE, host)}
        excluded |= {
            worker.ref
            for worker in self._fleet.live()
            if worker.facts.filter and not worker.facts.filter.accepts(host, task.reward_wei)
        }
        others = (worker for worker in self._fleet.live() if worker.ref not in excluded)
        return {worker.ref.address for worker in others if _can_check(worker, task)}

    async def _compare_result(
        self, item: DoneItem, task: CheckedTask, rows: list[Mapping[str, Any]]
    ) -> Difference | None:
        """Compare a result with its pages, or return None if the check is inconclusive.

        The extracted rows are appended to ``rows``. They replace those that another version has read differently.

        Raises:
            ParserBusy: the check should be retried later.
        """
        if not _extracts_rows(task):
            return None
        is_conclusive = False
        outcomes: list[UrlOutcome] = []
        blocks: dict[Cid, bytes] = {}
        try:
            manifest = decode_manifest(item.manifest) if item.manifest else await load_manifest(self._store, item.cid)
            is_other_version = _names_other_version(item, task) and await self._is_approved(item, task)
            for outcome in manifest.outcomes:
                if outcome.url not in task.urls:
                    return Difference(f"the result includes {outcome.url}, which is not a URL of the task")
                difference = None if outcome.reason is not None else await self._compare_page(outcome, task, rows)
                is_conclusive = is_conclusive or difference is not None
                if difference is None or not difference.description:
                    outcomes.append(outcome)
                elif difference.expected is None:
                    return difference
                elif _may_amend(difference, outcome, task, is_other_version=is_other_version):
                    outcomes.append(_amend(outcome, difference.expected, blocks))
                else:
                    return attrs.evolve(difference, is_excused=is_other_version)
        except (ContentMismatch, MalformedInput):  # the stored data was corrupted after verification
            return None
        if tuple(outcomes) != manifest.outcomes:
            amended = _add_file(encode_manifest(msgspec.structs.replace(manifest, outcomes=tuple(outcomes))), blocks)
            await self._store.put_many(list(blocks.items()))
            await self._ledger.call(SaveRepairedResults(job=task.job, results={item.cid: amended.cid}))
            return Difference(is_amended=True)
        return Difference() if is_conclusive else None

    async def _is_approved(self, item: DoneItem, task: CheckedTask) -> bool:
        approvals = await self._ledger.read(lambda reader: reader.approvals(), brief=True)
        pinned = {approval.version for approval in approvals if approval.name == task.kind}
        return not pinned or item.executor_version in pinned

    async def _compare_page(
        self, outcome: UrlOutcome, task: CheckedTask, extracted: list[Mapping[str, Any]]
    ) -> Difference | None:
        """Compare one page with its reported rows, or return None if the check is inconclusive."""
        from swarm.apps.crawler.links.scope import matches

        records, content_type = outcome.records, outcome.headers.get("content-type", "")
        is_reused = any(ref is not None and ref.cid in outcome.taken_over for ref in (records, outcome.body))
        if is_reused and SINCE in task.spec and await self._is_from_baseline(outcome, str(task.spec[SINCE])):
            return None  # that crawl had its own checks
        if records is None and (task.kind == SCRAPE or "html" not in content_type):
            return None if task.kind == CRAWL else Difference("the result has no rows")
        if records is None and is_paginated(task.spec) and outcome.body is None:
            return None  # past the last page
        if outcome.body is None:
            return None if outcome.change == "gone" else Difference(f"the page {outcome.url} was not stored")
        page = await self._store.read(outcome.body.cid, MAX_CONTENT_BYTES)
        if page is None:
            return None
        final_url, spec = outcome.final_url or outcome.url, task.spec
        if (globs := tuple(spec.get("extract_from", ()))) and records is None and not matches(final_url, globs):
            return None
        decoding = {"charset": charset_of(content_type), "content_type": content_type or None}
        request: dict[str, Any] = {
            **decoding,
            "selectors": selectors_of(spec),
            "base_url": final_url,
            "each": get_row_selector(spec),
            **({"schema": spec["schema"]} if spec.get("schema") is not None else {}),
            **({"links": {"url": final_url, "is_sitemap": spec.get("is_sitemap", False)}} if records is None else {}),
        }
        response = await self._parser.parse(request, page)
        if response is None or "error" in response[0]:
            return None
        header, lines = response
        row_lines = lines[: len(lines) - header["links_bytes"]]
        rows, expected = rows_of(row_lines), PageRows(row_lines, header["count"])
        if task.kind == CRAWL and (not header["found"] or not set(spec.get("require", ())) <= set(header["found"])):
            rows, expected = [], PageRows(None, 0)
        if records is None:
            is_link_list = spec.get("is_sitemap") or not orjson.loads(lines[len(row_lines) :]).get("names")
            rows = [] if is_link_list else rows
            extracted += rows
            return Difference(describe_difference([], rows), may_be_misread=True, expected=expected)
        extracted += rows
        stored = await self._store.read(records.cid, MAX_CONTENT_BYTES)
        if stored is None:
            return None
        try:
            reported = rows_of(stored)
        except ValueError:
            return Difference("the rows are not JSON objects, one per line")
        message = describe_difference(reported, rows)
        return Difference(
            message,
            expected=expected,
            may_be_misread=bool(message)
            and await self._page_contains(page, decoding, find_unexpected_values(reported, rows)),
        )

    async def _is_from_baseline(self, outcome: UrlOutcome, baseline: str) -> bool:
        """Return whether a crawl had a page with the same rows. A page that is gone needs only to have been there."""
        pages = await self._ledger.read(
            lambda reader: CrawlReader(reader).pages_before(baseline, [outcome.url]), brief=True
        )
        if outcome.url not in pages:
            return False
        earlier = (await load_manifest(self._store, pages[outcome.url].result)).outcomes
        return outcome.change == "gone" or any(one.records == outcome.records for one in earlier)

    async def _page_contains(self, page: bytes, decoding: Mapping[str, str | None], values: Sequence[str]) -> bool:
        """Return whether the values appear anywhere in the page."""
        response = await self._parser.parse({**decoding, "values": values}, page)
        return response is None or response[0].get("mentions", True)


def _refute(item: DoneItem, difference: Difference, worker: Address, *, checked: int | None) -> DoneItem:
    """Mark a result as rejected, and drop its links, which may be fabricated too."""
    details = {"why": difference.description, "may_be_misread": difference.may_be_misread}
    log.warning("result_refuted", task_id=item.task, worker=worker, result=item.cid, **details)
    return msgspec.structs.replace(
        item,
        refuted=difference.description,
        may_be_misread=difference.may_be_misread or difference.is_excused,
        checked_pages=None if difference.is_excused else checked,
        links=None,
    )


def _extracts_rows(task: CheckedTask | TaskBody) -> bool:
    return task.kind in (SCRAPE, CRAWL) and bool(task.spec.get("extract"))


def _may_amend(difference: Difference, outcome: UrlOutcome, task: CheckedTask, *, is_other_version: bool) -> bool:
    """Return whether a difference may be an honest reading of the page, so that the root's rows simply replace it."""
    from swarm.apps.crawler.extract.fields import AUTO, source_of

    if is_other_version:  # automatic rows have values that no page needs to contain, such as a currency code
        return difference.may_be_misread or source_of(task.spec.get("each") or "") == AUTO
    if task.is_spot_checked or not difference.may_be_misread or difference.expected is None:
        return False
    # A parser that loses rows may lose links too, so another worker gets one chance at the page.
    return task.was_refuted or difference.expected.valid == (outcome.record_count or 0)


def _names_other_version(item: DoneItem, task: CheckedTask) -> bool:
    from swarm.apps.crawler.extract.versions import VERSIONS

    return task.kind in VERSIONS and item.executor_version not in (None, VERSIONS[task.kind])


def _amend(outcome: UrlOutcome, rows: PageRows, blocks: dict[Cid, bytes]) -> UrlOutcome:
    """Return an outcome with other rows, and add their content to ``blocks``."""
    records = None if rows.lines is None else _add_file(rows.lines, blocks)
    return msgspec.structs.replace(outcome, records=records, record_count=rows.valid)


def _add_file(content: bytes, blocks: dict[Cid, bytes]) -> ContentRef:
    dag = cid.build(content)
    blocks |= dag.blocks
    return ContentRef(dag.root, len(content))


def rows_of(lines: bytes) -> list[dict[str, Any]]:
    """Parse rows from JSON Lines.

    Raises:
        ValueError: a line is not a JSON object.
    """
    rows = [orjson.loads(line) for line in lines.splitlines()]
    if not all(isinstance(row, dict) for row in rows):
        raise ValueError
    return rows


def describe_difference(reported: Sequence[Mapping[str, Any]], extracted: Sequence[Mapping[str, Any]]) -> str:
    """Describe the first difference between reported and extracted rows, or return an empty string."""
    if len(reported) != len(extracted):
        return f"the result has {len(reported)} rows but the page has {len(extracted)}"
    for actual, expected in zip(reported, extracted, strict=True):
        for name in dict.fromkeys((*expected, *actual)):
            if actual.get(name) != expected.get(name):
                return (
                    f"{name} is {_format_value(actual.get(name))} but the page has {_format_value(expected.get(name))}"
                )
    return ""


def find_unexpected_values(reported: Sequence[Mapping[str, Any]], extracted: Sequence[Mapping[str, Any]]) -> list[str]:
    """Return the reported values that do not occur in the extracted rows."""
    from swarm.apps.crawler.extract.mentions import leaves

    known = {value for row in extracted for value in leaves(row)}
    values = (value for row in reported for name in row.keys() - VALIDATION_FIELDS for value in leaves(row[name]))
    return list(islice((value for value in values if value not in known), MAX_SEARCHED_VALUES))


def _format_value(value: Any) -> str:
    text = orjson.dumps(value).decode()
    return text if len(text) <= MAX_QUOTED_CHARACTERS else f"{text[:MAX_QUOTED_CHARACTERS]}…"


def _can_check(worker: Worker, task: CheckedTask) -> bool:
    return not worker.facts.is_off_duty and worker.fits(task.kind, task.requires)
