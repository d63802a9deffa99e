"""Admission of a page's steps: its next page, and the detail pages and files of its rows.

The user asked for these requests, so the scope and the guards do not apply. ``--exclude`` and the crawl's limits still
hold. A request is sent only once, unless a page names its own request as the next one and has new rows. Only the root
knows all earlier pages, so it ends a pagination that repeats them.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator, Mapping
from typing import Any, Final

import orjson
from msgspec.structs import replace

from rendezvous.apps.crawler.ledger.frontier.deduplication import Identity
from rendezvous.apps.crawler.ledger.frontier.guards import Trail
from rendezvous.apps.crawler.ledger.frontier.pages import is_canonical
from rendezvous.apps.crawler.ledger.frontier.queue import Frontier, Link
from rendezvous.ledger.models.ops import Follow
from rendezvous.ledger.models.rows import TaskRow
from swarm.apps.crawler.links.endings import judge_end
from swarm.apps.crawler.links.skips import Skip
from swarm.content.steps import Progress, Step, is_counted, is_paginated
from swarm.model import TaskId

#: The option that lets a task report steps of each role.
_OPTIONS: Final = {"detail": "detail", "file": "download"}


def visit_step(frontier: Frontier, report: Follow) -> TaskId | None:
    """Record a page of a pagination or a detail page, and admit its steps. See ``Follow`` for the return value."""
    frontier.add_problems(report.problems, report.progress)
    following, original = None, None
    if is_paginated(frontier.spec):
        following, original = _PageVisit(frontier, report).process()
    admit_steps(frontier, report, following)
    return original.id if original is not None and frontier.is_enabled("duplicates") else None


class _PageVisit:
    """One report of a page of a pagination."""

    def __init__(self, frontier: Frontier, report: Follow) -> None:
        self._frontier = frontier
        self._report = report
        self._page = frontier.trail.step or Step(role="next", url=frontier.url, origin=frontier.url)
        self._is_counted = is_counted(frontier.spec)
        self._follows_links = bool(frontier.spec.get("next"))

    def process(self) -> tuple[Step | None, TaskRow | None]:
        """Return the next page unless the pagination ends here, and the earlier page that this one duplicates."""
        page, report = self._page, self._report
        following = next((step for step in _read_steps(self._frontier, report) if step.role == "next"), None)
        original = None if following is None else self._find_same_rows()
        is_repeat = following is not None and _request(following) == _request(page)
        if original is None:
            self._check_gaps(is_repeat=is_repeat)
        if following is None:
            return None, None
        following = replace(following, progress=report.progress, is_repeat=is_repeat)
        if original is not None and self._is_counted and page.is_probe:
            return replace(following, progress=page.progress), original
        if original is not None and (is_repeat or not self._follows_links):
            self._end(self._explain_repetition(), page.progress)
        elif is_repeat and not self._may_keep_position():
            self._end(Skip.PAGE_LOOP if report.progress and report.progress.has_more else None, report.progress)
        elif is_repeat or not self._is_known(following, report.progress if original is None else page.progress):
            return following, None  # the site links to this page, so even equal rows are its real content
        return None, original

    def _end(self, cause: Skip | None, progress: Progress | None) -> None:
        if problem := judge_end(progress or Progress(), cause):
            self._frontier.add_problems({self._frontier.url: problem}, progress)

    def _check_gaps(self, *, is_repeat: bool) -> None:
        """Record that rows may be missing between the previous page and this one."""
        frontier, progress = self._frontier, self._report.progress or Progress()
        if self._report.rows and self._page.is_misaligned:
            frontier.add_problems({frontier.url: Skip.WRONG_INCREMENT})
        is_stateful = self._page.is_repeat or (is_repeat and self._may_keep_position())
        if is_stateful and frontier.task.attempts and frontier.trail.step and progress.total is None:
            frontier.add_problems({frontier.url: Skip.RETRIED_PAGE})

    def _may_keep_position(self) -> bool:
        """Check whether the same request may give new rows. It will not if the site's links have differed so far."""
        has_distinct_links = self._follows_links and self._frontier.trail.depth > 1 and not self._page.is_repeat
        return bool(self._report.rows) and not has_distinct_links

    def _explain_repetition(self) -> Skip:
        """Tell a site that repeats a page after the last one from a site that failed to advance."""
        page, before = self._page, self._page.progress
        if page.is_probe:
            is_normal = True
        elif page.is_repeat:
            is_normal = not (before and before.has_more)
        else:
            is_normal = self._is_counted and not page.is_expected
        if before is not None and not page.is_probe:
            is_normal &= before.pages > 1 or before.may_be_only_page
            is_normal &= self._report.rows in (before.first.digest, before.latest.digest) or not before.first.size
        return Skip.REPEATED_PAGE if is_normal else Skip.STUCK_PAGE

    def _find_same_rows(self) -> TaskRow | None:
        """Return the earlier page of the pagination that has this page's rows, or else register them."""
        if not self._report.rows:
            return None
        names = [self._frontier.digests[f"page rows {self._report.rows} {_hash(self._page.origin)}"]]
        return self._frontier.duplicates.find_original(Identity(lookups=names, names=names, aliases=[]))

    def _is_known(self, following: Step, progress: Progress | None) -> bool:
        """Check whether another task leads to the next page, and record the end unless that task continues the list."""
        if not following.body_params and following.url in self._frontier.crawl.rules.start:
            if following.url == following.origin:
                self._end(Skip.PAGE_LOOP, progress)
            return True
        name = f"next {_name(following)}"
        in_list, after_rows = f"{_hash(name)} in {_hash(following.origin)}", f"{_hash(name)} after {self._report.rows}"
        known = self._frontier.duplicates.register([name, in_list, after_rows])
        if in_list in known:
            self._end(Skip.PAGE_LOOP, progress)
        elif name in known and after_rows not in known:
            self._end(Skip.SHARED_PAGE, progress)
        return name in known


def admit_steps(frontier: Frontier, report: Follow, following: Step | None = None) -> None:
    """Queue the unseen detail pages and files of a page's rows, and then its next page."""
    steps = [step for step in _read_steps(frontier, report) if frontier.spec.get(_OPTIONS.get(step.role, ""))]
    depth = frontier.spec.get("depth", 0)
    by_digest = {frontier.digests[_name(step, depth)]: step for step in (*steps, *filter(None, [following]))}
    for seen in frontier.names.look_up(by_digest):
        by_digest.pop(seen.digest, None)
    frontier.admit(
        [
            Link(url=step.url, digest=digest, trail=Trail(depth=depth + (step.role == "next"), step=step))
            for digest, step in by_digest.items()
        ]
    )


def _read_steps(frontier: Frontier, report: Follow) -> Iterator[Step]:
    """Yield the valid steps. Their origin's site receives the job's headers, so the worker's value is not trusted."""
    origin = frontier.url if frontier.trail.step is None else frontier.trail.step.origin
    return (replace(step, origin=origin) for step in report.steps if is_canonical(step.url))


def _name(step: Step, depth: int = 0) -> str:
    """Return a step's name. A URL can be fetched once in each role and with each body, apart from repeats."""
    if step.role == "next" and step.is_repeat:
        return f"repeat {depth} {_request(step)} {_hash(step.origin)}"
    if step.role == "next" and not step.body_params:
        return step.url
    return f"{step.role} {_request(step)}"


def _request(step: Step) -> str:
    return _hash(step.url, step.body_params)


def _hash(url: str, body_params: Mapping[str, Any] | None = None) -> str:
    return hashlib.sha256(orjson.dumps([url, body_params], option=orjson.OPT_SORT_KEYS)).hexdigest()
