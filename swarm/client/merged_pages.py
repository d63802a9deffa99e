"""Comparison of merged pages with the baseline of an incremental crawl.

The first URL of a page to be fetched gets its rows, so that URL can differ between runs. A worker compares only one URL
with itself. The root therefore names the URL that had the rows before, whose outcome then decides what has changed.
"""

from __future__ import annotations

import pickle
from collections.abc import Iterator

import attrs
from msgspec.structs import replace

from swarm.client.results import Result
from swarm.content.manifest import Change
from swarm.model import Status
from swarm.stored_text import read_baseline_url
from swarm.system.files.scratch import DiskSet, ScratchDatabase


class MergedPages:
    """A filter that holds back pages that are gone or had another URL until the end, and corrects their changes."""

    def __init__(self) -> None:
        self._database = ScratchDatabase("held (position, task, value, UNIQUE (position, task))")
        #: URLs that still have a result of their own.
        self._present: DiskSet[str] = DiskSet()
        self._gone: DiskSet[str] = DiskSet()
        #: URLs of the baseline whose page the crawl has found under another one.
        self._replaced: DiskSet[str] = DiskSet()

    def hold(self, result: Result) -> bool:
        """Record a result, and return whether it must wait for ``drain``."""
        if result.status is not Status.COMPLETED or not result.urls:
            return False
        change = result.manifest.change if result.manifest else None
        if result.manifest and change is None:
            return False
        earlier_url, is_text_only = read_baseline_url(result.detail or "")
        # The same text at a new URL is a renamed page if the old URL is gone. Both are reported.
        if earlier_url and not is_text_only:
            self._replaced.add(earlier_url)
        if change == "gone":
            self._gone.add(result.urls[0])
        elif result.reason is None:
            self._present.add(result.urls[0])
        if change != "gone" and not (change and earlier_url):
            return False
        self._database.execute("REPLACE INTO held VALUES (?, ?, ?)", result.position, result.task, pickle.dumps(result))
        return True

    def drain(self) -> Iterator[Result]:
        """Yield the results that were held back."""
        while row := self._database.execute("SELECT value FROM held ORDER BY position, task LIMIT 1"):
            result: Result = pickle.loads(row[0])  # noqa: S301 -- only this object can write to the database
            self._database.execute("DELETE FROM held WHERE position = ? AND task = ?", result.position, result.task)
            yield self._correct(result)

    def _correct(self, result: Result) -> Result:
        earlier_url, _ = read_baseline_url(result.detail or "")
        if earlier_url is None:
            return _remove_rows(result) if result.urls[0] in self._replaced else result
        if earlier_url in self._present:  # the pages are no longer merged, so these rows are additional
            return _set_change(result, "new")
        is_renamed = earlier_url in self._gone and earlier_url not in self._replaced
        if result.manifest and result.manifest.change == "new" and not is_renamed:
            return _set_change(result, "unchanged")
        return result


def _set_change(result: Result, change: Change) -> Result:
    if result.manifest is None:
        return result
    outcomes = tuple(replace(outcome, change=change) for outcome in result.manifest.outcomes)
    return attrs.evolve(result, manifest=replace(result.manifest, outcomes=outcomes))


def _remove_rows(result: Result) -> Result:
    if result.manifest is None:
        return result
    outcomes = tuple(replace(outcome, records=None, record_count=0) for outcome in result.manifest.outcomes)
    return attrs.evolve(result, manifest=replace(result.manifest, outcomes=outcomes), records=(), broken=())
