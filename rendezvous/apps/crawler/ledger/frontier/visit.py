"""Processing of a fetched page: duplicate detection, productivity scoring and link classification.

A page may be reported several times: in batches, or again after a lost lease. Content therefore counts as new unless
*another* task had it first.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from msgspec.structs import replace

from rendezvous.apps.crawler.ledger.frontier import guards
from rendezvous.apps.crawler.ledger.frontier.guards import Trail
from rendezvous.apps.crawler.ledger.frontier.pages import Candidate, Page
from rendezvous.apps.crawler.ledger.frontier.queue import Frontier, Link
from rendezvous.apps.crawler.ledger.frontier.quotas import Quota, kind_of
from rendezvous.apps.crawler.ledger.frontier.steps import admit_steps, visit_step
from swarm.apps.crawler.links.scope import strip_visitor_parameters
from swarm.apps.crawler.links.skips import Skip
from swarm.content.steps import is_paginated
from swarm.model import TERMINAL, TaskId

#: These skips depend on the linking page, so a link from another page may still be followed.
_RECONSIDERED: Final = frozenset({Skip.NOFOLLOW, Skip.DEPTH, Skip.TRAP, Skip.VIEW, Skip.SCRIPTED})


class Visit:
    """One report of a fetched page."""

    def __init__(self, frontier: Frontier, page: Page) -> None:
        self._frontier = frontier
        self._duplicates = frontier.duplicates
        self._page = page
        self._report = report = page.report
        self._final_url = page.final_url
        self._depth: int = frontier.spec.get("depth", 0)
        self._has_fields = bool(frontier.spec.get("extract"))
        self._nofollow, self._actions = set(report.nofollow), set(report.actions)
        self._translations = set(report.translations)
        self._scripted = set(report.scripted)
        self._repeats_rows = frontier.trail.repeats_rows

    def process(self) -> TaskId | None:
        """Record the page and admit its links. See ``Follow`` for the return value."""
        frontier, report = self._frontier, self._report
        if frontier.trail.step is not None or is_paginated(frontier.spec):
            return visit_step(frontier, report)
        if self._page.is_redirected and not frontier.spec.get("is_sitemap"):
            if self._depth == 0:
                frontier.crawl.add_start(self._final_url)
            elif frontier.crawl.scope.refuses_redirect(self._final_url):
                self._record_rejected_target()
                return frontier.task.id
        original = self._duplicates.find_original(self._page.identity)
        self._verify_guesses(is_duplicate=original is not None)
        if report.problems:
            frontier.add_problems(report.problems)
        if report.steps:
            admit_steps(frontier, report)
        is_productive, is_repetition = self._evaluate_content()
        if links := self._classify_links(is_productive=is_productive, is_repetition=is_repetition):
            frontier.admit(links)
        return original.id if original is not None and frontier.is_enabled("duplicates") else None

    def _record_rejected_target(self) -> None:
        """Store the redirect target as skipped by this task, so that ``swarm why`` can tell that it was requested."""
        digest = self._frontier.digests[self._final_url]
        reasons = [entry.skipped for entry in self._frontier.names.look_up([digest])]
        if all(reasons):
            self._frontier.admit(
                [self._link(digest, Candidate(self._final_url, self._final_url, ""), next(iter(reasons), None))]
            )

    def _verify_guesses(self, *, is_duplicate: bool) -> None:
        """Compare the response with what its URL suggested about its type and its parameters."""
        frontier, trail = self._frontier, self._frontier.trail
        if self._report.fingerprint.is_file:
            for key in trail.keys(Quota.DOWNLOAD):
                frontier.quotas.use(key)
            return
        frontier.credit(trail.keys(Quota.MEDIA, Quota.EXPORT, Quota.DOWNLOAD))
        if not is_duplicate:
            frontier.credit(trail.keys(Quota.ORIGINAL))

    def _evaluate_content(self) -> tuple[bool, bool]:
        """Credit the trail for new rows. Return whether the page is productive, and whether it may be a repetition."""
        frontier, report = self._frontier, self._report
        if not report.text:  # a sitemap, a feed or a file
            return False, False
        trail = frontier.trail
        text, outline, *rows = self._page.content_names
        known = self._duplicates.register({text, outline, *rows} if rows else {text})
        if rows:
            self._repeats_rows = known.issuperset(rows)
        if not known.issuperset(rows):
            is_new, is_productive = True, text not in known or not report.fingerprint.echoes_url
        else:  # different items may have equal rows, but on another view of a list they are the same items
            is_new = text not in known and (not self._has_fields or (bool(rows) and not trail.keys(Quota.VIEW)))
            is_productive = is_new and outline not in known
        if is_productive:
            frontier.credit(trail.trap_quotas)
        elif is_new:
            # A calendar's heading or a random sidebar is new on every page, so the largest quota keeps running.
            chains = [key for key in trail.trap_quotas if kind_of(key) is Quota.CHAIN]
            frontier.credit([key for key in trail.trap_quotas if key not in chains])
            for key in set(chains) - set(trail.quotas):
                frontier.quotas.use(key)
        return is_productive, not is_new

    def _classify_links(self, *, is_productive: bool, is_repetition: bool) -> list[Link]:
        """Give each unseen link its trail and quotas."""
        frontier, report, page = self._frontier, self._report, self._final_url
        unseen = self._unseen_links()
        if not unseen:
            return []
        template = report.fingerprint.template or report.text
        loop = [] if is_productive or not template else self._loop_quotas(template, unseen, is_repetition=is_repetition)
        trail = Trail() if is_productive else frontier.trail.extend(page, template, loop)
        # In a loop of URL patterns, links to other patterns lead out of it.
        has_exits = frontier.trail.has_pattern(page)
        known_parameters = self._register_parameters(link.url for link in unseen) if self._has_fields else set()
        feeds, originals = set(report.feeds), guards.drop_identifiers(report.originals)
        history = {"patterns": trail.patterns, "templates": trail.templates, "sponsors": trail.sponsors}
        awaited = self._find_awaited(link.url for link in unseen if link.url in originals) if originals else {}
        revisits = self._find_revisits([link.url for link in unseen if link.url not in originals])
        links = []
        for link in unseen:
            url = link.url
            quotas = list(loop) if loop and (not has_exits or trail.has_pattern(url)) else []
            if loop and not quotas and guards.is_dated(page):  # a calendar also links to its empty days
                quotas = [Quota.ECHO.key(f"{key} exits") for key in loop if kind_of(key) is Quota.ECHO]
            if url in originals:
                quotas.insert(0, guards.original_quota(url, strip_visitor_parameters(url)))
            if url in revisits:
                quotas.append(guards.carrier_quota(url))
            if url in feeds:
                quotas.append(guards.feed_quota(url))
            if frontier.trail.is_view and (view := guards.view_quota(page, url, known_parameters)):
                quotas.append(view)
            is_view = guards.leads_to_view(page, url, from_view=frontier.trail.is_view)
            links.append(
                replace(
                    link,
                    awaits=awaited.get(url),
                    trail=replace(link.trail, **history, is_view=is_view, quotas=tuple(quotas)),
                )
            )
        return links

    def _find_revisits(self, links: Sequence[str]) -> set[str]:
        """Select the links by which this view of a list passes its state to items that another view linked first."""
        if not self._frontier.trail.is_view:
            return set()
        carriers = guards.find_carriers(links)
        known = self._duplicates.register(f"path {path}" for path in carriers.values())
        return {link for link, path in carriers.items() if f"path {path}" in known}

    def _find_awaited(self, originals: Iterable[str]) -> dict[str, str]:
        """Map each original URL to the digest of its stripped URL, unless that has been fetched or has failed."""
        frontier = self._frontier
        digests = {url: frontier.digests[strip_visitor_parameters(url)] for url in originals}
        seen = [entry for entry in frontier.names.look_up(set(digests.values())) if not entry.skipped]
        finished = {
            task.seq
            for task in frontier.names.load_tasks(entry for entry in seen if entry.is_task)
            if task.status in TERMINAL
        }
        settled = {entry.digest for entry in seen if not entry.is_task or entry.seq in finished}
        return {url: digest for url, digest in digests.items() if digest not in settled}

    def _loop_quotas(self, template: str, links: Sequence[Link], *, is_repetition: bool) -> list[str]:
        """Return the quotas for the onward links of an unproductive page; none unless it closes a loop."""
        loop = self._frontier.trail.find_loop(self._final_url, template)
        if loop is None:
            return []
        chain = Quota.CHAIN.key(loop)
        self._frontier.quotas.load([chain])
        self._frontier.quotas.use(chain)
        scope = self._frontier.crawl.scope
        urls = [link.url for link in links if not link.skipped and not scope.refuses_redirect(link.url)]
        words, distances = guards.describe_steps(self._final_url, urls)
        if is_repetition and self._duplicates.register({f"steps {template} {words} {distances}"}):
            # Generated series take the same step every time, while hand-made links spread over many quotas.
            return [chain, Quota.ECHO.key(f"{loop} {sorted(set(map(abs, distances)))}")]
        return [chain]

    def _register_parameters(self, links: Iterable[str]) -> set[str]:
        """Record the query values that links add to this page's path; return those that another page added first."""
        pairs = guards.name_parameters(self._final_url, links)
        return {pairs[name] for name in self._duplicates.register(pairs)}

    def _unseen_links(self) -> list[Link]:
        unseen = self._duplicates.filter_links(self._page.links, reconsider=self._should_reconsider)
        return [self._link(digest, self._page.links[digest], skipped) for digest, skipped in unseen.items()]

    def _should_reconsider(self, digest: str, reason: str) -> bool:
        """Check whether a link was skipped for a reason that may not apply to this page."""
        if reason == Skip.SCRIPTED and self._page.links[digest].stripped in self._scripted:
            return False
        rules = self._frontier.crawl.rules
        is_nofollow = self._page.links[digest].url in self._nofollow and not rules.follow_nofollow
        return reason in _RECONSIDERED and not is_nofollow and (rules.depth is None or self._depth < rules.depth)

    def _link(self, digest: str, candidate: Candidate, skipped: str | None) -> Link:
        url, stripped = candidate.url, candidate.stripped
        return Link(
            url=url,
            digest=digest,
            trail=Trail(
                depth=self._depth + 1,
                is_nofollow=stripped in self._nofollow,
                is_action=stripped in self._actions and stripped not in self._scripted,
                is_scripted=stripped in self._scripted,
                is_translation=stripped in self._translations,
                repeats_rows=self._repeats_rows,
            ),
            is_sitemap=url in self._report.sitemaps,
            skipped=skipped,
            type_quota=candidate.type_quota,
        )
