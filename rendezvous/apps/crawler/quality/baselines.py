"""Earlier runs as this release would have extracted them, so that an upgrade does not look like a change of the site.

Stored results are never altered. If a page cannot be extracted again, its stored rows are used.
"""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from typing import Any, Final

import structlog
from msgspec.structs import replace

from rendezvous.apps.crawler.ledger.field_stats import FieldReader
from rendezvous.apps.crawler.page_parser import PageParser, ParserBusy
from rendezvous.apps.crawler.policy.field_counts import FieldCounts, page_letter
from rendezvous.apps.crawler.quality.repair_pages import Rows, StoredPages, UnreadablePage, is_parsed_html
from rendezvous.ledger.ledger import Ledger
from rendezvous.store.port import RootStore
from swarm.apps.crawler.extract.versions import find_other_version
from swarm.content.manifest import ContentRef, Manifest, UrlOutcome
from swarm.ipfs import cid

log = structlog.get_logger()

#: A worker or a user is waiting, so the parser yields less than the one for spot checks.
NICENESS: Final = 5


class Baselines:
    """A parser for the pages that other versions of the executors have stored. It starts on first use."""

    def __init__(self, ledger: Ledger, store: RootStore) -> None:
        self._ledger: Final = ledger
        self._store: Final = store
        self._pages: Final = StoredPages(ledger, store)
        self._parser: Final = PageParser(niceness=NICENESS)

    async def aclose(self) -> None:
        await self._parser.aclose()

    async def read_outcome(self, manifest: Manifest, spec: Mapping[str, Any]) -> UrlOutcome:
        """Return a result's first outcome, with the rows that this release extracts from its page."""
        outcome = manifest.outcomes[0]
        if outcome.change == "gone":  # its records are those of an even earlier run
            outcome = replace(outcome, change=None, records=None, record_count=0)
        if not (find_other_version(manifest) and _was_extracted(outcome, spec)):
            return outcome
        try:
            extracted = await self._pages.extract(outcome, spec, self._parser)
        except (UnreadablePage, ParserBusy) as exc:
            log.warning("baseline_not_extracted", url=outcome.url, reason=type(exc).__name__)
            return outcome
        if extracted is None:
            return replace(outcome, records=None, record_count=0)
        records, count = extracted
        dag = cid.build(records)
        if outcome.records is None or outcome.records.cid != dag.root:
            await self._store.put_many(list(dag.blocks.items()))  # they are reported again if the page is gone
        return replace(outcome, records=ContentRef(dag.root, len(records)), record_count=count)

    async def discard_outdated_series(self, counts: FieldCounts) -> None:
        """Remove the series of each field that this release reads differently on the last pages that had it."""
        numbers = {task for by_field in counts.had.values() for tasks in by_field.values() for task in tasks}
        pages = await self._ledger.read(lambda reader: FieldReader(reader).done_pages([*numbers]))
        manifests = await self._pages.read_manifests({page.result for page in pages if page.result})
        rows: dict[int, Rows] = {}
        for page in pages:
            manifest = manifests.get(page.result or "")
            if manifest and manifest.outcomes and find_other_version(manifest):
                with contextlib.suppress(UnreadablePage):
                    rows[page.task] = await self._pages.read_rows(await self.read_outcome(manifest, page.spec))
        for pattern, by_field in counts.had.items():
            for key, tasks in by_field.items():
                letter, _, name = key.partition(" ")
                if all(task in rows and page_letter(rows[task], name) != letter for task in tasks):
                    log.info("field_baseline_outdated", field=name, pattern=pattern)
                    counts.series.get(pattern, {}).pop(name, None)


def _was_extracted(outcome: UrlOutcome, spec: Mapping[str, Any]) -> bool:
    if outcome.body is None or not spec.get("extract") or spec.get("is_sitemap"):
        return False
    return outcome.records is not None or is_parsed_html(outcome, spec)
