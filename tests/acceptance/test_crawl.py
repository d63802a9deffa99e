"""End-to-end tests for standalone ``swarm crawl``, including interruption and resumption."""

from __future__ import annotations

import csv
import os
import re
import shlex
import signal
import sys
from collections import Counter
from pathlib import Path

import httpx
import pytest

from harness.network.netns import two_machines
from harness.patience import TEST_TIMEOUT_S
from harness.scene import PROJECT, ChildProcess, Scene, until

pytestmark = pytest.mark.slow

PRODUCTS = 80
FIELDS = ("-e", "title=h1::text", "-e", "price=.price::text", "--require", "price")
#: Without a rate limit, a crawl could finish before the test interrupts it.
SLOWLY = ("--rate", "20")
#: The exit code of a crawl of the whole shop. Nothing proves that the rest of its endless calendar has no rows.
CALENDAR_SKIPPED = 4


def _shop(scene: Scene, *args: str, products: int = PRODUCTS) -> tuple[str, Path]:
    log = scene.directory / "requests.log"
    program = str(PROJECT / "scripts/examples/shop_site.py")
    shop = scene.start("shop", [sys.executable, program, str(products), str(log), *args])
    return until(lambda: shop.out.read_text().partition("\n")[0], "the shop's URL", guard=[shop]), log


def _crawl(scene: Scene, name: str, url: str, *options: str) -> ChildProcess:
    homes = {f"XDG_{name}_HOME": str(scene.directory / name.lower()) for name in ("CONFIG", "DATA", "STATE")}
    argv = ["swarm", "crawl", url, *FIELDS, "--rate", "0", "--allow-private", "on", *options]
    return scene.start(name, argv, env={**homes, "SWARM_PROFILE": str(scene.directory / "none.json")})


@pytest.mark.smoke
def test_interrupted_crawl_resumes_and_yields_each_page_once(scene: Scene) -> None:
    url, log = _shop(scene)
    table = scene.directory / "shop.csv"

    first = _crawl(scene, "first", url, *SLOWLY, "-o", str(table))
    until(lambda: log.exists() and log.read_text().count("/product/") > PRODUCTS // 4, "some pages", guard=[first])
    first.signal(signal.SIGINT)
    assert first.wait(TEST_TIMEOUT_S) == 130
    assert "command to resume" in first.log.read_text()
    assert not table.exists()

    requests = log.read_text().count("/product/")
    assert _crawl(scene, "other", f"{url}/product/1", "--scope", "page").wait(TEST_TIMEOUT_S) == 0
    assert log.read_text().count("/product/") <= requests + 1  # another command does not resume the paused crawl

    second = _crawl(scene, "second", url, "-o", str(table))
    assert second.wait(TEST_TIMEOUT_S) == CALENDAR_SKIPPED
    output = second.log.read_text()
    assert "resuming the crawl" in output
    with table.open(newline="") as file:
        rows = list(csv.DictReader(file))
    numbers = sorted(int(row["title"].rsplit(" ", 1)[1]) for row in rows)
    assert numbers == list(range(1, PRODUCTS + 1))
    assert all(re.fullmatch(r"€ \d+\.\d\d", row["price"]) for row in rows)
    assert "similar URLs led to no new rows" in output

    requests = Counter(log.read_text().split())
    homes = {f"XDG_{name}_HOME": str(scene.directory / name.lower()) for name in ("CONFIG", "DATA", "STATE")}
    env = {**homes, "SWARM_PROFILE": str(scene.directory / "none.json")}
    job = output.partition("swarm results ")[2].partition("'")[0]
    parsed = scene.start("parse", ["swarm", "parse", job, "-e", "picture=img::attr(src)"], env=env)
    assert parsed.wait(TEST_TIMEOUT_S) == CALENDAR_SKIPPED
    assert parsed.out.read_text().count(f'"{url}/img/') == PRODUCTS
    assert Counter(log.read_text().split()) == requests  # parsing uses stored pages only
    again = sum(count - 1 for path, count in requests.items() if path not in ("/robots.txt", "/sitemap.xml"))
    assert again <= 16  # requests that were in flight at the interrupt
    assert sum(count for path, count in requests.items() if path.startswith("/calendar")) < 200


def test_killed_crawl_resumes_only_with_same_command(scene: Scene) -> None:
    url, log = _shop(scene)
    table = scene.directory / "shop.csv"
    options = ("--exclude", "/calendar/*", "-o", str(table))

    first = _crawl(scene, "first", url, *SLOWLY, *options)
    until(lambda: log.exists() and log.read_text().count("/product/") > PRODUCTS // 4, "some pages", guard=[first])
    first.kill()
    # The killed crawl's root may take a moment to exit.
    until(
        lambda: _crawl(scene, "other", f"{url}/product/1", "--scope", "page").wait(TEST_TIMEOUT_S) == 0, "another crawl"
    )
    assert log.read_text().count("/product/") < PRODUCTS

    second = _crawl(scene, "second", url, *options)
    assert second.wait(TEST_TIMEOUT_S) == 0, second.tail()
    with table.open(newline="") as file:
        numbers = sorted(int(row["title"].rsplit(" ", 1)[1]) for row in csv.DictReader(file))
    assert numbers == list(range(1, PRODUCTS + 1))


def test_incremental_crawl_reports_changes_and_saves_bandwidth(scene: Scene) -> None:
    url, _ = _shop(scene, "30000", products=70)

    def changes(name: str) -> tuple[dict[str, str], int]:
        table = scene.directory / f"{name}.csv"
        crawled = _crawl(scene, name, url, "--since", "last", "-o", str(table))
        assert crawled.wait(TEST_TIMEOUT_S) == CALENDAR_SKIPPED, crawled.tail()
        with table.open(newline="") as file:
            by_product = {row["title"].rsplit(" ", 1)[1]: row["_change"] for row in csv.DictReader(file)}
        summary = re.findall(r"(\d+) (new|changed|unchanged|gone)\b", crawled.log.read_text())
        assert {change: int(count) for count, change in summary} == Counter(by_product.values())
        return by_product, int(httpx.get(f"{url}/later", timeout=TEST_TIMEOUT_S).text)

    first, first_bytes = changes("first")
    second, both_bytes = changes("second")
    third, _ = changes("third")

    assert Counter(first.values()) == {"new": 70}
    assert {number: change for number, change in second.items() if change != "unchanged"} == {
        "1": "changed",
        "51": "gone",
    }
    assert len(second) == 70
    assert both_bytes - first_bytes < first_bytes / 4  # pages such as the calendar are fetched again
    assert Counter(third.values()) == {"unchanged": 69}


@pytest.mark.netns
def test_another_machine_joins_with_printed_command(scene: Scene) -> None:
    pages = scene.directory / "pages"
    pages.mkdir()
    names = [f"{number}.html" for number in range(1_000)]
    # A site stays with a connected worker that can keep up, so block the local worker's only request on a pipe.
    os.mkfifo(pages / names[0])
    for name in names[1:]:
        (pages / name).write_text(f"<h1>{name}</h1>")
    (pages / "index.html").write_text("".join(f"<a href={name}>{name}</a>" for name in names))
    with two_machines() as (here, address, there, other_address):
        serve = [sys.executable, "-m", "http.server", "--bind", address, "--directory", str(pages), "8000"]
        site = scene.start("site", serve, netns=here)
        until(lambda: "Serving" in site.out.read_text(), "the site", guard=[site])
        homes = {f"XDG_{name}_HOME": str(scene.directory / name.lower()) for name in ("CONFIG", "DATA", "STATE")}
        options = ["--rate", "10", "--allow-private", "on", "--share", "-o", str(scene.directory / "pages.csv")]
        options += ["--concurrency", "1"]
        crawl = scene.start("crawl", ["swarm", "crawl", f"http://{address}:8000/", *options], netns=here, env=homes)
        line = until(
            lambda: re.search(r"to add another machine, run: (.+)", crawl.log.read_text()), "how to join", guard=[crawl]
        )[1]

        bob = scene.start(
            "bob",
            [*shlex.split(line), "--data", str(scene.directory / "bob"), "--mdns", "off"],
            netns=there,
        )

        requests = re.compile(rf"^{re.escape(other_address)} .+ 200 ", re.MULTILINE)
        until(lambda: requests.search(site.log.read_text()), "the other machine to fetch a page", guard=[crawl, bob])
        site.kill()
        crawl.signal(signal.SIGINT)
        assert crawl.wait(TEST_TIMEOUT_S) == 130


def test_submit_works_without_a_swarm(scene: Scene) -> None:
    site = scene.site("--pages", "3").rstrip("/")
    homes = {f"XDG_{name}_HOME": str(scene.directory / name.lower()) for name in ("CONFIG", "DATA", "STATE")}
    env = {**homes, "SWARM_PROFILE": str(scene.directory / "none.json")}
    urls = [f"{site}/item/{number}" for number in (1, 2, 3)]

    submitted = scene.start("submit", ["swarm", "submit", *urls, "-e", "title=h1::text"], env=env)
    assert submitted.wait(TEST_TIMEOUT_S) == 4
    job = submitted.out.read_text().strip()
    results = scene.start("results", ["swarm", "results", job, "--failed"], env=env)
    assert results.wait(TEST_TIMEOUT_S) == 4
    assert results.out.read_text().count("address_refused") == 3  # private addresses are blocked by default
    assert "pass --allow-private to crawl" in submitted.log.read_text()
    options = ["-e", "title=h1::text", "--allow-private", "on", "--rate", "0"]
    again = scene.start("again", ["swarm", "submit", *urls, *options], env=env)
    assert again.wait(TEST_TIMEOUT_S) == 0
    assert "3 completed" in again.log.read_text()
    assert "no live worker" not in again.log.read_text()  # although the first command's worker has exited
    crawled = scene.start("crawl", ["swarm", "crawl", f"{site}/", "-e", "title=h1::text"], env=env)
    assert crawled.wait(TEST_TIMEOUT_S) == 1
    assert "pass --allow-private to crawl" in crawled.log.read_text()
    detached = scene.start("detached", ["swarm", "submit", "--detach", *urls], env=env)
    assert detached.wait(TEST_TIMEOUT_S) == 2
    assert "swarm-root run" in detached.log.read_text()


def test_submit_exports_rows_and_reports_failures(scene: Scene) -> None:
    site, table = scene.site("--pages", "2").rstrip("/"), scene.directory / "rows.csv"
    env = {f"XDG_{name}_HOME": str(scene.directory / name.lower()) for name in ("CONFIG", "DATA", "STATE")}
    urls = [f"{site}/item/1", f"{site}/item/2", f"{site}/missing"]
    options = ["-e", "title=h1::text", "--allow-private", "on", "--rate", "0", "-o", str(table)]

    submitted = scene.start("submit", ["swarm", "submit", *urls, *options], env=env)

    assert submitted.wait(TEST_TIMEOUT_S) == 4, submitted.tail()
    assert sorted(row["_url"] for row in csv.DictReader(table.read_text().splitlines())) == urls[:2]
    assert urls[2] in submitted.log.read_text()
    assert "root_stopped" in (scene.directory / "data/task-swarm/local/root.log").read_text()


def test_interrupted_submit_with_output_resumes_the_same_job(scene: Scene) -> None:
    (url, _), table = _shop(scene), scene.directory / "rows.jsonl"
    env = {f"XDG_{name}_HOME": str(scene.directory / name.lower()) for name in ("CONFIG", "DATA", "STATE")}
    options = ["-e", "title=h1::text", "--allow-private", "on", "-o", str(table)]
    argv = ["swarm", "submit", *(f"{url}/product/{number}" for number in range(1, 21)), *options]

    first = scene.start("first", [*argv, "--rate", "0.5"], env=env)
    until(lambda: "pending" in first.log.read_text(), "progress", guard=[first])
    first.signal(signal.SIGINT)
    assert first.wait(TEST_TIMEOUT_S) == 130
    assert "rerun this command" in first.log.read_text()
    second = scene.start("second", [*argv, "--rate", "0"], env=env)
    assert second.wait(TEST_TIMEOUT_S) == 0, second.tail()
    assert second.out.read_text() == first.out.read_text()

    failed = scene.start("failed", ["swarm", "submit", f"{url}/missing", *options], env=env)
    assert failed.wait(TEST_TIMEOUT_S) == 4
    assert "left unchanged" in failed.log.read_text()
    assert len(table.read_text().splitlines()) == 20


def test_python_api_crawls_and_resumes(scene: Scene) -> None:
    url, log = _shop(scene)
    homes = {f"XDG_{name}_HOME": str(scene.directory / name.lower()) for name in ("CONFIG", "DATA", "STATE")}
    code = f"""
import shutil, anyio
from swarm import acrawl, crawl
here = dict(rate_per_s=0, concurrency=4, allow_private=True, require=["price"], price=".price::text", title="h1::text")
here["options"] = {{"exclude": ["/calendar/*"]}}
next(crawl("{url}/", resumable=True, **here))  # stop early, leaving the crawl unfinished
print(len({{row["title"] for row in crawl("{url}/", resumable=True, **here)}}))
shutil.copy("{log}", "{log}.1")
async def main():
    async for row in acrawl("{url}/", **here):
        print(row["price"])
        break
anyio.run(main)
"""
    program = scene.start("program", [sys.executable, "-c", code], env=homes)

    assert program.wait(TEST_TIMEOUT_S) == 0, program.tail()
    number, price = program.out.read_text().split("\n", 1)
    assert number == str(PRODUCTS)
    assert price.startswith("€")
    requests = Counter(path for path in Path(f"{log}.1").read_text().split() if path.startswith("/product/"))
    assert sum(count - 1 for count in requests.values()) <= 8  # requests that were in flight at the early stop
