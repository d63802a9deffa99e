"""Admission of links to a crawl. Each link becomes a task, or is stored with the reason why it was skipped."""

from __future__ import annotations

import re
from base64 import urlsafe_b64decode
from collections.abc import Mapping, Sequence
from functools import cached_property
from typing import Any, Final
from urllib.parse import unquote

import msgspec
from msgspec.structs import replace
from uuid_utils import uuid7

from rendezvous.apps.crawler.ledger.frontier.batch import Batch
from rendezvous.apps.crawler.ledger.frontier.deduplication import DuplicateFilter
from rendezvous.apps.crawler.ledger.frontier.guards import Trail, type_quota
from rendezvous.apps.crawler.ledger.frontier.pages import Origin
from rendezvous.apps.crawler.ledger.frontier.quotas import terms_of
from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.ops import PreparedTask
from rendezvous.ledger.models.rows import TaskRow
from rendezvous.ledger.state.request_options import request_of
from rendezvous.ledger.state.rules import RECOVERIES
from swarm.apps.crawler.extract.actions import is_action_url, is_logout_url
from swarm.apps.crawler.extract.pdf import wants_pdf
from swarm.apps.crawler.links.scope import extension_of, matches
from swarm.apps.crawler.links.skips import DEFAULT_SITEMAP, PAGINATION_ENDS, PROBLEMS, Skip
from swarm.content.login import has_credentials, has_return_url, is_login_url
from swarm.content.steps import JOIN_KEY, Join, Progress, Step
from swarm.model import TaskId
from swarm.wire import REQUEST_DIGEST_KEY, CrawlGuard

#: The key in a page's ``spec`` for the job it is compared with. Workers receive that job's stored result instead.
SINCE: Final = "since"
#: For example, robots.txt lists a sitemap index, which lists sitemaps.
MAX_NESTED_SITEMAPS: Final = 3
#: The number of stored links to read at a time.
BATCH_SIZE: Final = 500

_HAS_PATH: Final = re.compile(r"/|%2F", re.IGNORECASE)
_HELD: Final = Sql("""
    SELECT crawl_names.digest, url, reason, trail FROM crawl_names
    JOIN crawl_trails ON crawl_trails.digest = crawl_names.digest
    WHERE job = :job AND quota = :quota ORDER BY crawl_names.digest LIMIT :limit
""")


class Link(msgspec.Struct, frozen=True, kw_only=True):
    """A candidate for a task."""

    url: str
    digest: str
    trail: Trail
    is_sitemap: bool = False
    #: The digest of its stripped URL, if that has yet to be fetched. The link is compared with that page, so it waits.
    awaits: str | None = None
    #: The reason for which it is currently stored as skipped.
    skipped: str | None = None
    #: ``Candidate.type_quota``, if it has been computed.
    type_quota: str = ""


class Frontier:
    """A crawl's frontier, opened for one task whose settings new tasks inherit."""

    def __init__(self, batch: Batch, task: TaskRow, origin: Origin) -> None:
        self._batch = batch
        self._meta = origin.body.get("meta", {})
        self.tx = batch.tx
        self.task = task
        self.url: str = origin.body["urls"][0]
        self.spec: Mapping[str, Any] = origin.body.get("spec", {})
        self.trail = origin.trail
        self.digests = origin.digests
        self.names = batch.names
        self.crawl = batch.crawls[task.job]
        self.quotas = self.crawl.quotas
        self.duplicates = DuplicateFilter(self.names, self.digests, task, self.crawl.skips)
        #: New tasks expire with this one, so that the crawl has one deadline.
        self.expires_at = task.expires_at

    def is_enabled(self, guard: CrawlGuard) -> bool:
        """Check whether a guard is on."""
        return guard not in self.crawl.rules.disabled_guards

    def add_problems(self, problems: Mapping[str, str], progress: Progress | None = None) -> None:
        """Record unreadable links and link lists. They have their own keys, since the URL may also have a task."""
        new = {
            self.digests[f"problem {url}"]: url for url in problems if problems[url] in PROBLEMS and url.isprintable()
        }
        for seen in self.names.look_up(new):
            del new[seen.digest]
        self.crawl.skips.update(problems[url] for url in new.values() if problems[url] != DEFAULT_SITEMAP)
        for digest, url in new.items():
            self.names.put(digest, self.task, url, problems[url])
            if progress is not None and problems[url] in PAGINATION_ENDS:
                self._batch.trails[digest] = Trail(progress=progress)

    def admit(self, links: Sequence[Link]) -> int:
        """Queue each link or record why it was skipped, and return the number queued."""
        prepaid, kept_pages = self._find_prepaid(links)
        checked = [self._check_rules(link) for link in sorted(links, key=lambda link: link.digest not in prepaid)]
        self.quotas.load(key for link, reason in checked if reason is None for key in link.trail.quotas)
        queue: list[Link] = []
        skips: list[tuple[Link, str, str | None]] = []
        for link, reason in checked:
            max_pages = self.crawl.rules.max_pages - (0 if link.digest in prepaid else kept_pages)
            if reason is not None:
                skips.append((link, reason, None))
            elif exhausted := next((key for key in link.trail.quotas if self.quotas.remaining(key) <= 0), None):
                skips.append((link, terms_of(exhausted).reason, exhausted))
            elif link.awaits and self.is_enabled("parameters"):
                skips.append((link, Skip.REWRITTEN, link.awaits))
            elif self.crawl.pages >= max_pages and not link.is_sitemap:
                skips.append((link, Skip.MAX_PAGES, None))
            else:
                self.crawl.pages += not link.is_sitemap
                queue.append(self._charge(link))
        repeated = {seen.digest for seen in self.names.look_up(link.digest for link in queue) if seen.is_task}
        ids = [str(uuid7()) if link.digest in repeated else self._derive_id(link) for link in queue]
        queued = self.crawl.add_tasks(list(map(self._prepare, queue, ids)))
        self.crawl.pages -= sum(not link.is_sitemap for link in queue[queued:])
        self._record(queue[:queued], [*skips, *((link, Skip.BUDGET, None) for link in queue[queued:])])
        return queued

    def _derive_id(self, link: Link) -> TaskId:
        """Return a UUIDv7 that consists of the job's timestamp and the link's digest.

        A crawl that is restored from a backup thus finds its pages under the IDs that workers and the chain know.
        """
        bits = urlsafe_b64decode(link.digest[:16]).hex()
        return f"{self.task.job_id[:13]}-7{bits[:3]}-{'89ab'[int(bits[3], 16) % 4]}{bits[4:7]}-{bits[7:19]}"

    def _find_prepaid(self, links: Sequence[Link]) -> tuple[set[str], int]:
        """Return the digests of the links that were paid before a restore, and the number of other such pages.

        Those that the crawl has yet to find again keep their places within the page limit.
        """
        if self.task.reward_wei == "0" or not links or not self.tx.counter(RECOVERIES):
            return set(), 0
        digests = {self._derive_id(link): link.digest for link in links}
        prepaid = self.tx.money.find_prepaid(digests)
        return {digests[task] for task in prepaid}, len(self.tx.money.list_missing_prepaid(self.task.job_id) - prepaid)

    def credit(self, keys: Sequence[str]) -> None:
        """Count a hit for each quota, and queue the links that it was holding."""
        if not keys:
            return
        self.quotas.load(keys)
        exhausted = [key for key in keys if self.quotas.remaining(key) <= 0]
        for key in keys:
            self.quotas.renew(key)
        for key in exhausted:
            while (limit := int(min(self.quotas.remaining(key), BATCH_SIZE))) > 0:
                if self.release(key, limit) < limit:
                    break

    def release(self, holder: str, limit: int = BATCH_SIZE) -> int:
        """Reconsider links that wait for a quota or for another URL; return their number."""
        self._batch.save_links()
        held = [
            Link(url=url, digest=digest, skipped=reason, trail=msgspec.json.decode(trail, type=Trail))
            for digest, url, reason, trail in self.tx.db.rows(_HELD, job=self.task.job, quota=holder, limit=limit)
        ]
        self.admit(held)
        return len(held)

    def _check_rules(self, link: Link) -> tuple[Link, str | None]:
        """Return the link with the quotas that apply to it, and the rule that rejects it, if any."""
        if link.is_sitemap:
            return link, Skip.NESTED_SITEMAP if self.spec.get("listed", 0) >= MAX_NESTED_SITEMAPS else None
        if link.trail.step is not None:
            return link, Skip.EXCLUDED if matches(link.url, self.crawl.rules.exclude) else self._check_depth(link)
        reason = self.crawl.scope.refuses(link.url)
        is_media, has_fields = reason == Skip.MEDIA, bool(self.spec.get("extract"))
        # Without selectors a sampled file would be downloaded and become a result, so its extension decides.
        if is_media and (has_fields or not self.is_enabled("file-types")):
            reason = None
        reason = reason or self._check_context(link)
        keys = link.trail.quotas
        if has_fields and not self._is_wanted_pdf(link):
            keys += (link.type_quota if link.type_quota and not is_media else type_quota(link.url, is_media=is_media),)
        quotas = tuple(key for key in dict.fromkeys(keys) if self.is_enabled(terms_of(key).guard))
        return replace(link, trail=replace(link.trail, quotas=quotas)), reason

    def _is_wanted_pdf(self, link: Link) -> bool:
        """Return whether a link is a PDF that the fields can read, and therefore a page instead of a file."""
        if extension_of(link.url) != "pdf" or link.trail.step is not None:
            return False
        return wants_pdf(self.spec.get("extract", {}).values(), self.spec.get("each"))

    def _check_context(self, link: Link) -> Skip | None:
        if self._has_credentials:
            if self.is_enabled("logout") and is_logout_url(link.url):
                return Skip.LOGOUT
            if self.is_enabled("actions") and (link.trail.is_action or is_action_url(link.url)):
                return Skip.ACTION
            if self.is_enabled("actions") and link.trail.is_scripted:
                return Skip.SCRIPTED
        if link.trail.is_nofollow and not self.crawl.rules.follow_nofollow:
            return Skip.NOFOLLOW
        if "?" in link.url and self.is_enabled("traps") and self._repeats_login_page(link):
            return Skip.LOGIN
        return self._check_depth(link)

    def _repeats_login_page(self, link: Link) -> bool:
        """Check whether a link leads to a known login page, and only differs in the page to return to."""
        path, _, query = link.url.partition("?")
        if link.skipped == Skip.LOGIN:
            return True
        if not (_HAS_PATH.search(query) and has_return_url(link.url, self.url)):
            return False
        if self.url.startswith(f"{path}?") and self.url.partition("?")[2] in unquote(query):
            return True  # it would nest without end, whatever the page is called
        return is_login_url(link.url) and bool(self.duplicates.register([f"login {path}"]))

    def _check_depth(self, link: Link) -> Skip | None:
        return Skip.DEPTH if self.crawl.rules.depth is not None and link.trail.depth > self.crawl.rules.depth else None

    @cached_property
    def _has_credentials(self) -> bool:
        return has_credentials(request_of(self.tx, self.task.job, self.spec))

    def _charge(self, link: Link) -> Link:
        """Use the link's quotas, and lower its priority if one of its patterns has yet to prove useful."""
        prepaid = [key for key in link.trail.quotas if terms_of(key).is_prepaid]
        for key in prepaid:
            self.quotas.use(key)
        if self._priority > 0 and any(map(self.quotas.is_unproven, prepaid)):
            return replace(link, trail=replace(link.trail, is_demoted=True))
        return link

    @property
    def _priority(self) -> int:
        return self.task.priority + self.trail.is_demoted

    def _record(self, queued: Sequence[Link], skips: Sequence[tuple[Link, str, str | None]]) -> None:
        for link in queued:
            self.names.mark_queued(link.digest, was_skipped=bool(link.skipped))
        for link, reason, holder in skips:
            self.names.put(link.digest, self.task, link.url, str(reason), holder)
            self.crawl.skips[reason] += 1
        for link in (*queued, *(link for link, _, _ in skips)):
            self._batch.trails[link.digest] = link.trail
            if link.skipped:
                self.crawl.skips[link.skipped] -= 1

    def _prepare(self, link: Link, task_id: TaskId) -> PreparedTask:
        parent = self.task
        spec = {key: value for key, value in self.spec.items() if key not in ("sitemaps", "is_sitemap", "listed")}
        meta = self._meta
        if (step := link.trail.step) is not None:
            spec = _build_step_spec(spec, step)
            if step.role != "next":
                meta = {**meta, JOIN_KEY: msgspec.to_builtins(Join(role=step.role))}
        if link.is_sitemap:
            spec |= {"is_sitemap": True, "listed": self.spec.get("listed", 0) + 1}
        else:
            spec["depth"] = link.trail.depth
        return PreparedTask(
            id=task_id,
            kind=parent.requirements.kind,
            urls=(link.url,),
            host=link.url.split("/", 3)[2],
            spec=spec,
            meta=meta,
            priority=self._priority - link.trail.is_demoted,
            tier=parent.requirements.tier,
            requires=parent.requirements.requires,
            reward_wei=int(parent.reward_wei),
            max_attempts=parent.max_attempts,
            max_run_s=parent.max_run_s,
            not_before_s=0.0,
            expires_in_s=max(1.0, self.expires_at - self.tx.now),
            dedupe_key="",
            dedupe_ttl_s=parent.expires_at - parent.created_at,
            kept_digest=link.digest,
            trusts_rows=not link.trail.is_suspicious,
            is_isolated=link.trail.is_translation,
        )


def _build_step_spec(parent: Mapping[str, Any], step: Step) -> dict[str, Any]:
    """Return the spec of a step's task. Only a next page is read like its parent."""
    spec = {
        key: value for key, value in parent.items() if step.role == "next" or key in (REQUEST_DIGEST_KEY, "purpose")
    }
    if step.role == "detail":
        spec |= {"extract": parent.get("detail_extract", {}), "download": parent.get("download", ())}
        # The other rendering options describe the list page.
        spec |= {key: parent[key] for key in ("render", "screenshot") if key in parent}
    return spec | {"step": msgspec.to_builtins(step)}
