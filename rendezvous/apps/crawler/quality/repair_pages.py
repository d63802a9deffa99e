"""The stored pages that a repair learns from and extracts again."""

from __future__ import annotations

import contextlib
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Collection, Hashable, Iterable, Mapping, Sequence
from itertools import chain, zip_longest
from typing import Any, Final, TypeVar

import attrs
import msgspec
import orjson

from rendezvous.apps.crawler.ledger.run_reader import FinishedTask, RunReader
from rendezvous.apps.crawler.page_parser import PageParser
from rendezvous.apps.crawler.policy.field_counts import page_letter
from rendezvous.apps.crawler.policy.fields import EMPTY
from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.reader import LedgerReader
from rendezvous.store.manifests import load_manifests
from rendezvous.store.port import RootStore
from swarm.apps.crawler.links.patterns import url_pattern
from swarm.apps.crawler.links.scope import matches
from swarm.apps.crawler.parsing.parser_client import PageSource
from swarm.apps.crawler.web.encodings import charset_of
from swarm.content.manifest import Manifest, UrlOutcome
from swarm.content.steps import get_row_selector, selectors_of
from swarm.errors import ContentMismatch, MalformedInput
from swarm.ipfs.walk import MAX_CONTENT_BYTES
from swarm.model import Cid

#: The number of tasks that are read from the ledger at once.
BATCH_SIZE: Final = 500
#: The number of an earlier run's tasks that are searched for the sampled URLs.
MAX_SEARCHED_TASKS: Final = 200_000
#: The number of pages whose rows are compared with the earlier run's.
MAX_COMPARED_PAGES: Final = 200
#: Limits on the pages that are sent to the parser, which holds all their trees at once.
MAX_SAMPLE_PAGES: Final = 30
MAX_ORIGINALS: Final = 4
MAX_SAMPLE_BYTES: Final = 8 * 1024 * 1024

T = TypeVar("T")
Rows = list[dict[str, Any]]


class UnreadablePage(Exception):
    """A stored page or its rows are missing, or the page cannot be parsed."""


@attrs.frozen(kw_only=True)
class PagePair:
    """A page of this run, with its rows now and in an earlier run."""

    outcome: UrlOutcome
    rows: Rows
    earlier_outcome: UrlOutcome
    earlier_rows: Rows
    earlier_spec: Mapping[str, Any]


class StoredPages:
    """A reader of the pages and rows that jobs have stored."""

    def __init__(self, ledger: Ledger, store: RootStore) -> None:
        self._ledger: Final = ledger
        self._store: Final = store

    async def iter_tasks(self, job: int) -> AsyncIterator[list[FinishedTask]]:
        """Yield batches of a job's completed tasks that can have rows."""
        after = 0

        def read_batch(reader: LedgerReader) -> dict[int, FinishedTask]:
            return RunReader(reader).list_completed_tasks(job, after, BATCH_SIZE)

        while tasks := await self._ledger.read(read_batch):
            after = max(tasks)
            yield [task for task in tasks.values() if can_have_rows(task)]

    async def read_manifests(self, results: Collection[Cid]) -> dict[Cid, Manifest]:
        """Return the readable manifests among these results."""
        return (await load_manifests(self._store, results, recover=True)).valid

    async def read_rows(self, outcome: UrlOutcome) -> Rows:
        """Return a page's rows. A page that is ``gone`` has none: its records are the baseline's."""
        if outcome.records is None or outcome.change == "gone":
            return []
        return parse_rows(await self._read(outcome.records.cid))

    async def read_source(self, outcome: UrlOutcome) -> PageSource:
        """Return what the worker ran the selectors on."""
        if outcome.body is None:
            raise UnreadablePage
        content_type = outcome.headers.get("content-type", "")
        body = await self._read(outcome.body.cid)
        return PageSource(outcome.final_url or outcome.url, body, charset_of(content_type), content_type or None)

    async def extract(
        self, outcome: UrlOutcome, spec: Mapping[str, Any], parser: PageParser
    ) -> tuple[bytes, int] | None:
        """Return a page's records and the number of valid ones, or None if it yields no rows."""
        page = await self.read_source(outcome)
        request: dict[str, Any] = {"charset": page.charset, "content_type": page.content_type, "base_url": page.url}
        request |= {"selectors": selectors_of(spec), "each": get_row_selector(spec), "schema": spec.get("schema")}
        response = await parser.parse(request, page.body)
        if response is None or "error" in response[0]:
            raise UnreadablePage
        head, records = response
        has_rows = head["found"] and set(head["found"]).issuperset(spec.get("require", ()))
        return (records, head["count"]) if has_rows else None

    async def pair_with_run(self, tasks: Sequence[FinishedTask], earlier_job: int) -> list[PagePair]:
        """Return pages of every URL pattern that an earlier job has fetched too."""
        wanted = {_identify_request(task): task for task in tasks}
        earlier: dict[bytes, FinishedTask] = {}
        searched = 0
        async for batch in self.iter_tasks(earlier_job):
            earlier |= {key: task for task in batch if (key := _identify_request(task)) in wanted}
            searched += BATCH_SIZE
            if len(earlier) == len(wanted) or searched >= MAX_SEARCHED_TASKS:
                break
        keys = _interleave(earlier, lambda key: url_pattern(wanted[key].url))[:MAX_COMPARED_PAGES]
        repaired = await self._ledger.read(lambda reader: reader.find_repaired_results(earlier[k].result for k in keys))
        results = {key: (wanted[key].result or "", earlier[key].result or "") for key in keys}
        results = {key: (now, repaired.get(before, before)) for key, (now, before) in results.items()}
        manifests = await self.read_manifests({*chain(*results.values())})
        pairs = []
        for key, cids in results.items():
            outcomes = [manifests[cid].outcomes[0] for cid in cids if cid in manifests and manifests[cid].outcomes]
            if len(outcomes) == len(cids) and all(is_parsed_html(outcome, wanted[key].spec) for outcome in outcomes):
                with contextlib.suppress(UnreadablePage):
                    rows, earlier_rows = [await self.read_rows(outcome) for outcome in outcomes]
                    pairs.append(
                        PagePair(
                            outcome=outcomes[0],
                            rows=rows,
                            earlier_outcome=outcomes[1],
                            earlier_rows=earlier_rows,
                            earlier_spec=earlier[key].spec,
                        )
                    )
        return pairs

    async def read_sample(self, pairs: Iterable[PagePair], fields: Iterable[str]) -> list[tuple[PagePair, PageSource]]:
        """Read pages of each kind: where a field broke, where it still works, and where it never had a value."""

        def classify(pair: PagePair) -> Hashable:
            letters = [(page_letter(pair.earlier_rows, name), page_letter(pair.rows, name)) for name in fields]
            return tuple((before == EMPTY, before == now) for before, now in letters)

        sample, size_bytes = [], 0
        for pair in _interleave(pairs, classify)[:MAX_SAMPLE_PAGES]:
            with contextlib.suppress(UnreadablePage):
                source = await self.read_source(pair.outcome)
                if size_bytes + len(source.body) <= MAX_SAMPLE_BYTES:
                    size_bytes += len(source.body)
                    sample.append((pair, source))
        return sample

    async def read_originals(self, pairs: Sequence[PagePair]) -> list[PageSource]:
        """Read the earlier run's versions of the first pages."""
        sources = []
        with contextlib.suppress(UnreadablePage):
            for pair in pairs[:MAX_ORIGINALS]:
                sources.append(await self.read_source(pair.earlier_outcome))
        return sources

    async def _read(self, cid: Cid) -> bytes:
        try:
            content = await self._store.read(cid, MAX_CONTENT_BYTES, recover=True)
        except (ContentMismatch, MalformedInput) as exc:
            raise UnreadablePage from exc
        if content is None:
            raise UnreadablePage
        return content


def can_have_rows(task: FinishedTask) -> bool:
    """Return whether a task ran selectors and its result counts, unlike a duplicate or a removed page."""
    has_selectors = isinstance(task.spec.get("extract"), dict) and not task.spec.get("is_sitemap")
    return has_selectors and task.result is not None and task.reason is None


def is_parsed_html(outcome: UrlOutcome, spec: Mapping[str, Any]) -> bool:
    """Return whether an outcome is a stored HTML page on which the selectors were run."""
    globs = tuple(spec.get("extract_from", ()))
    return (
        outcome.reason is None
        and outcome.body is not None
        and "html" in outcome.headers.get("content-type", "html").lower()
        and (not globs or matches(outcome.final_url or outcome.url, globs))
    )


def parse_rows(lines: bytes) -> Rows:
    """Parse JSON Lines that a worker stored."""
    try:
        return msgspec.json.Decoder(dict[str, Any]).decode_lines(lines)
    except msgspec.DecodeError as exc:
        raise UnreadablePage from exc


def _identify_request(task: FinishedTask) -> bytes:
    """Return a key that is equal across runs. A URL can be fetched in several roles and with several bodies."""
    step = task.spec.get("step")
    step = step if isinstance(step, dict) else {}
    return orjson.dumps([task.url, step.get("role") == "detail", step.get("body_params") or {}])


def _interleave(items: Iterable[T], key: Callable[[T], Hashable]) -> list[T]:
    """Order items so that every prefix has about as many from each group."""
    groups = defaultdict(list)
    for item in items:
        groups[key(item)].append(item)
    return [item for turn in zip_longest(*groups.values()) for item in turn if item is not None]
