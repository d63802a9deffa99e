"""Selector repair after a site changes its layout, with a real root and worker."""

import csv
import io
import json
import shlex
from collections import Counter
from pathlib import Path

import httpx
import pytest

from harness.patience import TEST_TIMEOUT_S
from tests.conformance import test_steps
from tests.conformance.test_steps import last_job

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("repair")]

root, client, swarm, site = test_steps.root, test_steps.client, test_steps.swarm, test_steps.site

TEAS = {f"/p/{number}": (f"Tea number {number}", f"{10 + number}.50") for number in range(6)}
OLD = '<h1 class="name">{}</h1><p class="price">{}</p>'
NEW = '<main class="product"><h1>{}</h1><div><span class="cost">{}</span></div></main>'
FIELDS = ("-e", "title=.name::text", "-e", "price=.price::text")
REPAIR = ("--on-drop", "repair")


def fill(site, layout, teas=TEAS):
    site.pages["/"] = "<h1>All teas</h1>" + "".join(f'<a href="{path}">more</a>' for path in teas)
    site.pages.update({path: layout.format(*tea) for path, tea in teas.items()})


def fill_list(site, row, layout=OLD):
    fill(site, layout)
    site.pages["/"] = "<ul>" + "".join(row.format(name, path) for path, (name, _) in TEAS.items()) + "</ul>"


def read_teas(rows):
    return sorted((row["title"], row["price"]) for row in rows)


def download_from_dashboard(root, job):
    with httpx.Client(base_url=root.url, headers={"Origin": root.url}, timeout=TEST_TIMEOUT_S) as browser:
        browser.post("login", data={"key": root.operator_key})
        return list(csv.DictReader(io.StringIO(browser.get(f"jobs/{job}/rows/csv").text.lstrip("\ufeff"))))


def test_warning_shows_a_verified_selector_and_changes_nothing(swarm, site, client):
    fill(site, OLD)
    swarm("crawl", site.url, *FIELDS)
    fill(site, OLD.replace("price", "cost"))

    result = swarm("crawl", site.url, *FIELDS)

    assert result.code == 6
    assert "price: '.cost::text' gives the earlier value on 6 of 6 stored pages" in result.err
    assert {row["price"] for row in result.rows} == {None}
    (warning,) = client.warnings(last_job(client).id)
    assert read_teas(swarm(*shlex.split(warning.hint)[1:]).rows) == sorted(TEAS.values())


def test_crawl_that_lost_every_row_is_repaired_and_later_runs_inherit_the_selectors(swarm, site, client, root):
    command = ("crawl", site.url, *FIELDS, *REPAIR, "--since", "last")
    fill(site, OLD)
    swarm(*command, "-o", "teas.csv")
    teas = TEAS | {"/p/0": ("Tea number 0", "9.99")}
    fill(site, NEW, teas)

    result = swarm(*command, "-o", "teas.csv")
    job = last_job(client).id
    rows = list(csv.DictReader(io.StringIO(Path("teas.csv").read_text())))

    assert result.code == 0, result.err
    assert read_teas(rows) == read_teas(swarm("results", job).rows) == sorted(teas.values())
    assert Counter(row["_change"] for row in rows) == {"unchanged": 5, "changed": 1}
    assert download_from_dashboard(root, job) == rows
    assert site.requests["GET", "/p/0"] == 2
    summary = "price was repaired in 6 rows: '.price::text' is now '.cost::text', which gives the earlier value on 5 of"
    assert summary in swarm("show", job).err
    assert [field.now.found for field in client.fields(job).fields] == ["100%", "100%"]

    result = swarm(*command)

    assert result.code == 0, result.err
    assert read_teas(result.rows) == sorted(teas.values())
    assert {row["_change"] for row in result.rows} == {"unchanged"}
    assert f"price uses '.cost::text' instead of '.price::text', as repaired in job {job}" in swarm("show").err


def test_a_repaired_selector_keeps_its_baseline(swarm, site):
    def run(layout):
        fill(site, layout)
        return swarm("crawl", site.url, *FIELDS, *REPAIR)

    run(OLD)
    run(OLD.replace("price", "cost"))
    result = run(OLD.replace("price", "amount"))

    assert (result.code, read_teas(result.rows)) == (0, sorted(TEAS.values()))


def test_removed_field_is_not_repaired_and_keeps_warning(swarm, site):
    Path("teas.txt").write_text("\n".join(site.url + path for path in TEAS))
    command = ("submit", "teas.txt", "--name", site.url, *FIELDS, *REPAIR, "-o", "teas.jsonl")
    fill(site, OLD)
    swarm(*command)
    fill(site, '<h2>{}</h2><p class="related">10.50</p><!-- {} -->')

    for _ in range(2):
        result = swarm(*command)
        rows = map(json.loads, Path("teas.jsonl").read_text().splitlines())

        assert result.code == 6
        assert "no new selector was found: none gives the earlier values" in result.err
        assert read_teas(rows) == [(name, None) for name, _ in TEAS.values()]


def test_row_selector_is_repaired(swarm, site):
    command = ("crawl", site.url, "--each", "li.tea", "-e", "title=b::text", "-e", "link=a::attr(href)", *REPAIR)
    fill_list(site, '<li class="tea"><b>{}</b><a href="{}">more</a></li>')
    before = swarm(*command, "--no-ids").rows
    fill_list(site, '<li class="card"><h3>{}</h3><a href="{}">more</a></li>')

    result = swarm(*command, "--no-ids")

    assert result.code == 0, result.err
    assert result.rows == before
    assert len(before) == len(TEAS)


def test_list_fields_detail_fields_and_detail_links_are_all_watched(swarm, site, client):
    details = ("--detail", "a.more::attr(href)", "--detail-extract", "price=.price::text")
    command = ("crawl", site.url, "--each", "li", "-e", "title=b::text", *details)
    fill_list(site, '<li><b>{}</b><a class="more" href="{}">more</a></li>')
    swarm(*command)

    fill_list(site, '<li><b>{}</b><a class="open" href="{}">more</a></li>')
    result = swarm(*command, *REPAIR)

    assert result.code == 6
    assert "not applied, because the pages or files that the missing values lead to were not fetched" in result.err
    assert "run swarm crawl ... --detail '.open::attr(href)' to fetch the pages again" in result.err

    fill_list(site, '<li><h3>{}</h3><a class="more" href="{}">more</a></li>', NEW)
    result = swarm(*command, *REPAIR)

    assert result.code == 0, result.err
    assert read_teas(result.rows) == sorted(TEAS.values())
    assert {repair.field for repair in last_job(client).repairs} == {"title", "price"}
