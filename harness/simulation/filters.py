"""Simulated jobs in which some workers get notices or errors in place of a site's pages.

The workers run concurrently, at speeds that differ by up to 16 times. Each page is real HTML, and its look comes from
the worker's own code.
"""

from __future__ import annotations

import itertools
import random
from collections import Counter
from collections.abc import Callable, Sequence
from functools import cache
from pathlib import Path
from typing import Final, NamedTuple

import attrs
import orjson

from harness.simulation.fleet import Fleet, open_fleet
from harness.simulation.invariants import check_ledger
from harness.simulation.sites import Response, SimulatedSite
from rendezvous.ledger.settings import LedgerSettings
from swarm.apps.crawler.executors.looks import describe_look
from swarm.content.capture import Capture
from swarm.content.manifest import Look, decode_manifest
from swarm.stored_text import read_unverified_pages
from swarm.wire import TaskBody

__all__ = ["FAULTS", "FLEETS", "TRAITS", "Job", "Score", "draw_words", "look_at", "run_job"]

#: The numbers of workers, and of bad ones among them.
FLEETS: Final = [(2, 1), (3, 1), (3, 2), (10, 1), (10, 5), (10, 9)]
TRAITS: Final = ("banners", "prices", "layouts", "duplicates", "stock", "soft 404")
_TASK: Final = TaskBody(id="", job="", kind="scrape", urls=(), is_compared=True)
_VOCABULARY: Final = ["".join(letters) for letters in itertools.product("bdfgklmnprst", "aeiou", repeat=3)][::17]


def look_at(url: str, heading: str, body: str = "", *, final_url: str = "", **fields: str) -> Look:
    """Return the look of a page from which a job extracts the heading and some other fields."""
    html = f"<html><body><h1>{heading}</h1>{body}<p>{' '.join(fields.values())}</p></body></html>"
    page = Capture(
        url=url, final_url=final_url or url, status=200, headers={}, body=html.encode(), charset=None, took_s=0
    )
    row = {"title": heading, **fields}
    look = describe_look(_TASK, page, orjson.dumps(row), row)
    assert look is not None
    return look


@cache
def draw_words(seed: str, count: int) -> str:
    return " ".join(random.Random(seed).sample(_VOCABULARY, count))


#: The first eight are those that the rule must handle. Each notice has a row, which is the hard case.
FAULTS: Final[dict[str, Callable[[str, random.Random], Look | str]]] = {
    "404": lambda *_: "http_4xx",
    "403": lambda *_: "forbidden",
    "too large": lambda *_: "too_large",
    "redirect": lambda url, _: look_at(url, "Sign in", final_url="https://portal.example/"),
    "fixed notice": lambda url, _: look_at(url, "Access denied by your network"),
    "with a number": lambda url, rng: look_at(url, f"Access denied (ref {rng.randrange(9999)})"),
    "with the URL": lambda url, _: look_at(url, f"{url} is blocked"),
    "three words": lambda url, rng: look_at(url, f"Blocked: category {rng.choice(['games', 'news', 'shops'])}"),
    "long portal": lambda url, _: look_at(url, "Sign in", draw_words("portal", 300)),
    "never repeats": lambda url, rng: look_at(url, f"Denied {draw_words(str(rng.random()), 2)}"),
}


@attrs.frozen(kw_only=True)
class Job:
    """A list of URLs, and the swarm that fetches it.

    Args:
        corpus: ``shop`` has 90 % boilerplate, ``numbers`` differs only in numbers, and ``articles`` share few words.
        articles: real headings and bodies, in place of generated articles.
        has_many_sites: each URL is on its own site.
        share: the share of the URLs that the fault hits. With an odd seed, each bad worker has its own.
        start: the share of the job that is done before the fault begins.
        dead: the share of dead links.
    """

    urls: int
    workers: int
    bad: int = 0
    fault: str = ""
    corpus: str = "shop"
    articles: Sequence[tuple[str, str]] = attrs.field(default=(), repr=False)
    has_many_sites: bool = False
    share: float = 1.0
    start: float = 0.0
    dead: float = 0.0
    traits: tuple[str, ...] = ()
    rate_per_s: float = 8.0
    seed: int = 0


class Score(NamedTuple):
    """The outcome of a job. ``verdict`` is "all rows", "incomplete" or "silently wrong"."""

    verdict: str
    #: The first fetches that the fault has spoiled, and the right ones that another worker was credited for.
    hits: int
    unpaid: int
    requests: int
    took_s: float
    excluded: int


class _Site:
    def __init__(self, job: Job, workers: Sequence[str]) -> None:
        self._job = job
        self._rng = rng = random.Random(job.seed)
        self._workers = workers
        self._bad = set(rng.sample(workers, job.bad))
        self._latencies_s = {worker: 0.05 * 16 ** rng.random() for worker in workers}
        self._offset = rng.randrange(1000)
        self._pages: dict[str, int | None] = {}
        self.requests = 0
        #: The worker of each URL's first fetch, or None if that was spoiled.
        self.firsts: dict[str, str | None] = {}
        self.spoiled: set[tuple[str, str]] = set()

    def is_dead(self, url: str) -> bool:
        return self._pages[url] is None and "soft 404" not in self._job.traits

    def request(self, _host: str, worker: str = "", url: str = "") -> Response:
        job, rng = self._job, self._rng
        self.requests += 1
        if url not in self._pages:
            is_copy = "duplicates" in job.traits and rng.random() < 0.15
            number = rng.randrange(len(self._pages) + 1) if is_copy else len(self._pages)
            self._pages[url] = None if rng.random() < job.dead else number + self._offset
        outcome = self._serve(url, worker)
        chance = random.Random(f"{job.seed} {list(self._pages).index(url)} {worker * (job.seed % 2)}").random()
        is_hit = worker in self._bad and len(self._pages) > job.start * job.urls and chance < job.share
        if is_hit:
            outcome = FAULTS[job.fault](url, rng)
            is_hit = isinstance(outcome, Look) or not self.is_dead(url)
        if is_hit:
            self.spoiled.add((url, worker))
        self.firsts.setdefault(url, None if is_hit else worker)
        after_s = rng.expovariate(1 / self._latencies_s[worker])
        if isinstance(outcome, str):
            return Response(after_s=after_s, reason=outcome)
        return Response(after_s=after_s, look=outcome)

    def _serve(self, url: str, worker: str) -> Look | str:
        job, rng, number = self._job, self._rng, self._pages[url]
        template = draw_words(url.split("/")[2], 72) if job.corpus != "articles" else "Previous Up Home Next"
        if number is None:
            return "http_4xx" if self.is_dead(url) else look_at(url, f"Sorry, {url} was not found", template)
        heading, body = f"Item {number}", template
        if job.corpus == "shop":
            heading, body = draw_words(f"name {number}", 3), f"{template} {draw_words(f'text {number}', 5)}"
        elif job.articles:
            heading, body = job.articles[number % len(job.articles)]
        elif job.corpus == "articles":
            words = int(15 * 40 ** random.Random(number).random() ** 0.5)
            heading, body = draw_words(f"name {number}", 3), f"{template} {draw_words(f'text {number}', words)}"
        if "prices" in job.traits:
            heading += f" {rng.randrange(9999) / 100}"
        if "stock" in job.traits:
            heading += rng.choice([" available", " sold out"])
        if "banners" in job.traits and (region := self._workers.index(worker) % 3):
            body = f"<div>{draw_words(f'banner {region}', 25)}</div>{body}"
        if "layouts" in job.traits:
            body += f"<aside>{draw_words(f'layout {rng.randrange(4)}', 10)}</aside>"
        return look_at(url, heading, body)


def run_job(job: Job, database: Path) -> Score:
    """Run a job on an empty ledger."""
    hosts = [f"shop{number * job.has_many_sites}.example{number * job.has_many_sites}" for number in range(job.urls)]
    sites = [SimulatedSite(name=host, latency_s=0.1) for host in dict.fromkeys(hosts)]
    settings = LedgerSettings(host_rate_per_s=job.rate_per_s)
    with open_fleet(database, sites, settings, workers=job.workers, slots=2, seed=job.seed) as fleet:
        site = _Site(job, [worker.name for worker in fleet.workers.values()])
        fleet.sites.request = site.request  # type: ignore[method-assign,assignment]
        started_at = fleet.now
        fleet.submit(hosts)
        while not fleet.recorder.is_done:
            assert fleet.now < started_at + 10 * job.urls + 1000, f"{job} does not end"
            fleet.run(0.5)
        check_ledger(fleet.world, fleet.recorder)
        return _score(fleet, site, fleet.now - started_at)


def _score(fleet: Fleet, site: _Site, took_s: float) -> Score:
    names = {worker.ref.address: worker.name for worker in fleet.workers.values()}
    counts: Counter[str] = Counter()
    for body, reason, detail, manifest in fleet.world.rows("""
        SELECT task_bodies.body, reason, detail, manifests.body FROM tasks
        JOIN task_bodies ON task_bodies.seq = tasks.seq LEFT JOIN manifests ON cid = result
    """):
        (url,) = orjson.loads(body)["urls"]
        counts["gaps"] += reason == "disputed" or bool(read_unverified_pages(detail or ""))
        if manifest is None:
            counts["wrong"] += not site.is_dead(url)
        else:
            worker = names[decode_manifest(manifest).worker]
            counts["wrong"] += (url, worker) in site.spoiled and worker != site.firsts[url]
            counts["unpaid"] += site.firsts[url] not in (None, worker)
    verdict = "incomplete" if counts["gaps"] else "silently wrong" if counts["wrong"] else "all rows"
    hits = sum(worker is None for worker in site.firsts.values())
    excluded = fleet.world.value("SELECT count(*) FROM acts WHERE act = 'quarantined'")
    return Score(verdict, hits, counts["unpaid"], site.requests, took_s, excluded)
