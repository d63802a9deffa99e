"""Released job options keep their role in comparisons and rechecks."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from rendezvous.apps.crawler.ledger.crawl_reader import PreviousPageRow
from rendezvous.apps.crawler.ledger.run_reader import FinishedTask
from rendezvous.apps.crawler.quality.recheck import _build_recheck_task
from rendezvous.apps.crawler.quality.run_sample import load_run
from rendezvous.apps.crawler.since import _build_earlier
from swarm.apps.crawler.jobs.crawls import build_rules
from swarm.apps.crawler.jobs.definition import JobDefinition
from swarm.content.manifest import Manifest, UrlOutcome
from swarm.wire import REQUEST_DIGEST_KEY, TaskView

URL = "https://shop.example/"
ROWS = ["extract", "each", "require", "schema", "extract_from"]
RENDERING = ["render", "wait_for", "scroll", "click", "max_clicks"]
OTHERS = ["next", "next_param", "detail", "detail_extract", "download", "unique", "screenshot", "depth", "sitemaps"]
KEYS = [*ROWS, *RENDERING, *OTHERS, "ok_status", "step", REQUEST_DIGEST_KEY]


def test_incremental_crawls_compare_the_released_keys():
    baseline = PreviousPageRow(result="", spec={})
    manifest = Manifest(task="", worker="", kind="crawl-page", outcomes=(UrlOutcome(url=URL),))

    compared = [key for key in KEYS if not _build_earlier(baseline, manifest, True, {key: "a"}).is_alike]

    assert compared == [*ROWS, "ok_status"]


@pytest.mark.asyncio
async def test_run_reviews_compare_the_released_keys():
    async def describe_extraction(spec):
        async def read(_query):
            return [FinishedTask(url=URL, spec=spec, result=None, reason="timeout", detail="")]

        job = SimpleNamespace(n=1, rules=None, completed=0, failed=1)
        return (await load_run(job, ledger=SimpleNamespace(read=read), store=None)).extraction

    plain = await describe_extraction({})

    assert [key for key in KEYS if await describe_extraction({key: {"a": "b"}}) != plain] == [*ROWS, *RENDERING]


def test_rechecks_copy_the_released_keys():
    spec = {key: {"a": "b"} for key in KEYS}
    view = TaskView("task", "job", "owner", "crawl-page", (URL,), "shop.example", "completed", 5, "bulk", 0.0, spec)

    assert list(_build_recheck_task(view).spec) == ["each", "schema", "step", REQUEST_DIGEST_KEY, *RENDERING, "extract"]


@pytest.mark.parametrize(
    ("values", "has_steps"),
    [
        ({"next": "a"}, True),
        ({"next_param": "page=+1"}, True),
        ({"detail": "a", "detail_extract": "sku=b"}, True),
        ({"download": "title"}, True),
        ({"unique": "title", "render": "always", "screenshot": True}, False),
    ],
)
def test_the_released_options_make_a_crawl_report_steps(values, has_steps):
    assert build_rules(JobDefinition("crawl", [URL], {"extract": "title=h1", **values})).has_steps is has_steps
