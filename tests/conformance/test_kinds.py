"""``swarm crawl`` with no option but ``-e`` finds on each kind of site what a person would, once, and ends by itself.

One root and one worker crawl all of them at once, each at a loopback address of its own.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping
from importlib import import_module

import attrs
import pytest

from swarm.client import Client
from swarm.crawling import normalize_start_urls, start_crawl
from swarm.wire import CrawlRules
from tests.acceptance.harness import Scene, WaitTimeout
from tests.conformance.kind_sites import KINDS, SiteModel, open_sites
from tests.patience import TEST_TIMEOUT_S

for module in ("kinds", "kinds_by_address"):
    import_module(f"tests.conformance.{module}")  # adds its kinds

pytestmark = [pytest.mark.acceptance, pytest.mark.xdist_group("kinds")]


@attrs.frozen
class Found:
    """What a crawl of a kind came to."""

    site: SiteModel
    titles: Counter[str]
    asked: Counter[str]
    late: str


@pytest.fixture(scope="module")
def crawls(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Mapping[str, Found]]:
    """What was found on each kind of site."""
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
            found = {}
            for name, job in jobs.items():
                late = ""
                try:
                    root.api.wait_done(job, guard=[worker.process])
                except WaitTimeout as fault:
                    late = str(fault)
                    client.cancel_job(job)
                titles = Counter(str(record["title"]) for result in client.results(job) for record in result.records)
                found[name] = Found(sites[name], titles, served[name].requests, late)
            yield found


@pytest.mark.parametrize("name", KINDS)
def test_a_crawl_finds_what_a_person_would_expect(name: str, crawls: Mapping[str, Found]) -> None:
    found = crawls[name]

    assert not found.late
    expected = Counter(found.site.titles)
    assert not expected - found.titles, "missing"
    assert not {title: times for title, times in found.titles.items() if title in expected and times > 1}, "twice"
    assert found.asked.total() <= len(found.site.pages) + found.site.max_extra_requests
