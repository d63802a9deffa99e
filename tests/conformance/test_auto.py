"""Extraction without selectors on a real root and worker."""

import pytest

from tests.conformance import test_steps
from tests.conformance.test_steps import last_job
from tests.swarm.apps.crawler.by_example.test_templates import build_blog

pytestmark = pytest.mark.slow

root, client, swarm, site = test_steps.root, test_steps.client, test_steps.swarm, test_steps.site

PRODUCT = """<h1>Sencha</h1><script type=application/ld+json>
{"@type": "Product", "name": "Sencha", "sku": "S1", "offers": {"price": "4.20", "priceCurrency": "EUR"}}</script>"""
SIZES = "<table><tr><th>Size<th>Grams<tr><td>S<td>50<tr><td>M<td>100</table>"


def test_products_pass_spot_checks_and_stored_pages_can_be_read_as_tables(swarm, client, site):
    site.pages |= {"/": "<a href=/sencha>Sencha</a> <a href=/sizes>Sizes</a>", "/sencha": PRODUCT, "/sizes": SIZES}

    products = swarm("crawl", site.url, "--auto", "product", "--acceptance", "spot-check")
    sizes = swarm("parse", last_job(client).id, "--auto", "table", "-e", "Grams=auto:Grams number:")

    assert [(row["name"], row["price"], row["sku"]) for row in products.rows] == [("Sencha", 4.2, "S1")]
    assert [(row["Size"], row["Grams"]) for row in sizes.rows] == [("S", 50), ("M", 100)]


def test_a_sample_decides_for_spot_checks_later_runs_and_stored_pages(swarm, client, site):
    site.pages |= build_blog("<p>This story has been discussed by our readers (0 comments).</p>")
    crawl = ("crawl", site.url, "--auto", "article", "--allow-private", "on")

    first = swarm(*crawl, "--acceptance", "spot-check")
    parsed = swarm("parse", last_job(client).id, "--auto", "article")
    site.pages["/"] = "<a href=/short>Only this post is sampled</a>"
    later = swarm(*crawl, "--since", "last", "--include", "/short")

    texts = {row["title"]: row["text"] for row in first.rows}
    assert len(texts) == 13
    assert texts["Closed today"].startswith("We are closed")
    assert "left out, because every sampled page" in first.err
    assert {row["title"]: row["text"] for row in parsed.rows} == texts
    assert [(row["_change"], row["text"]) for row in later.rows] == [("unchanged", texts["Closed today"])]
