"""With default options, a crawl finds every item of each site model exactly once and terminates.

One root and one worker crawl all sites concurrently, each on its own loopback address.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping
from importlib import import_module

import attrs
import pytest

from harness.crawls import start_crawl
from harness.kind_sites import KINDS, SiteModel, open_sites
from harness.patience import TEST_TIMEOUT_S
from harness.scene import Scene, WaitTimeout
from swarm.apps.crawler.jobs.crawls import normalize_start_urls
from swarm.client import Client
from swarm.wire import CrawlRules

for module in ("kinds", "kinds_by_address"):
    import_module(f"tests.conformance.{module}")  # adds its kinds

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("kinds")]


@attrs.frozen
class CrawlResult:
    site: SiteModel
    titles: Counter[str]
    requests: Counter[str]
    timeout_error: str


@pytest.fixture(scope="module")
def crawls(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Mapping[str, CrawlResult]]:
    sites = {name: SiteModel() for name in KINDS}
    for name, fill in KINDS.items():
        fill(sites[name])
    with open_sites(sites) as served, Scene(tmp_path_factory.mktemp("kinds")) as scene:
        limits = ("--host-rate", "0", "--newcomer-budget", "0", "--first-lease", f"{TEST_TIMEOUT_S:g}")
        root = scene.root("--p2p", "off", "--allow-private", "on", *limits)
        worker = scene.worker(root, "--p2p", "off", "--allow-private", "on", "--slots", "16", name="alice")
        with Client(root.url, root.operator_key) as client:
            jobs = {
                name: start_crawl(
                    client,
                    CrawlRules(start=normalize_start_urls([f"{each.origin}/"])),
                    {"extract": {"title": "h1::text"}},
                )
                for name, each in served.items()
            }
            results = {}
            for name, job in jobs.items():
                timeout_error = ""
                try:
                    # The jobs share the worker, so the first may take as long as all of them.
                    root.api.wait_done(job, guard=[worker.process])
                except WaitTimeout as exc:
                    timeout_error = str(exc)
                    client.cancel_job(job)
                titles = Counter(str(record["title"]) for result in client.results(job) for record in result.records)
                results[name] = CrawlResult(sites[name], titles, served[name].requests, timeout_error)
            yield results


@pytest.mark.parametrize("name", KINDS)
def test_crawl_finds_every_item_once(name: str, crawls: Mapping[str, CrawlResult]) -> None:
    result = crawls[name]

    assert not result.timeout_error
    expected = Counter(result.site.titles)
    assert not expected - result.titles, "missing"
    assert not {title: times for title, times in result.titles.items() if title in expected and times > 1}, "twice"
    assert result.requests.total() <= len(result.site.pages) + result.site.max_extra_requests
