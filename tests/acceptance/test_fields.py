"""Detection and repair of a selector that breaks during a crawl."""

from __future__ import annotations

import csv
from itertools import count
from pathlib import Path

import pytest

from harness.patience import TEST_TIMEOUT_S
from harness.scene import ChildProcess, Scene
from harness.sites import ReceivedRequest, open_site, reply

PRODUCTS = 240
#: The number of products served before the price's CSS class changes.
OLD_LAYOUT = 110


def _swarm(scene: Scene, *arguments: str) -> ChildProcess:
    homes = {f"XDG_{name}_HOME": str(scene.directory / name.lower()) for name in ("CONFIG", "DATA", "STATE")}
    env = {**homes, "SWARM_PROFILE": str(scene.directory / "none.json")}
    run = scene.start(arguments[0], ["swarm", *arguments], env=env)
    run.wait(TEST_TIMEOUT_S)
    return run


def _prices(file: Path) -> int:
    with file.open(newline="") as table:
        return sum(bool(row["price"]) for row in csv.DictReader(table))


@pytest.mark.slow
def test_layout_change_warns_and_rows_are_repaired_from_stored_pages(scene: Scene) -> None:
    served = count()

    def product(request: ReceivedRequest) -> bytes:
        name = "price" if next(served) < OLD_LAYOUT else "cost"
        return reply(
            f"<h1>{request.target}</h1><p class={name}>€ 12.50</p>".encode(), headers={"Content-Type": "text/html"}
        )

    paths = [f"/products/{number}" for number in range(PRODUCTS)]
    links = "".join(f"<a href={path}>{path}</a>" for path in paths).encode()
    with open_site({"/": reply(links, headers={"Content-Type": "text/html"}), **dict.fromkeys(paths, product)}) as site:
        table, fields = scene.directory / "shop.csv", ("-e", "title=h1::text")
        options = ("--rate", "0", "--allow-private", "on", "-o", str(table))
        crawl = _swarm(scene, "crawl", f"{site.url}/", *fields, "-e", "price=.price::text", *options)
        request_count = len(site.requests)

        assert crawl.code == 6, crawl.tail()
        stderr = crawl.log.read_text()
        assert "warning: price is missing: " in stderr
        assert "such as € 12.50" in stderr
        assert "-e title=h1::text -e price='NEW SELECTOR'" in stderr
        assert _prices(table) == OLD_LAYOUT

        repaired = scene.directory / "repaired.csv"
        parse = _swarm(scene, "parse", *fields, "-e", "price=.price::text, .cost::text", "-o", str(repaired))
        assert parse.code == 0, parse.tail()
        assert "price was found again, so its warning is cleared" in parse.log.read_text()
        assert _prices(repaired) == PRODUCTS
        assert "warning" not in _swarm(scene, "fields").log.read_text()
        assert len(site.requests) == request_count
