"""Record a local crawl of pages that a later release reads differently, as a baseline for ``--since``.

    PYTHONPATH=CHECKOUT:PROJECT python store_baseline.py HOME

``scripts/dev/old_data --baseline`` runs this with an older release's code. The tests import the site from here.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
import uuid
from pathlib import Path
from typing import Final

from tests.upgrade.recorded_site import PageHandler, RecordedSite

#: Fixed, because the stored URLs contain it. No other test listens on this loopback address.
ADDRESS: Final = ("127.0.0.83", 18083)
CRAWL: Final = (
    *("crawl", "http://{}:{}/".format(*ADDRESS), "--name", "tea", "--rate", "0", "--allow-private", "on"),
    *("-e", "name=h1::text", "-e", "price=.price::text", "-e", "note=.note text:"),
)
PRICES: Final = {f"tea-{letter}": f"{number}.50" for number, letter in enumerate("abcdefghijklmnopqrst", 1)}


class Shop(RecordedSite):
    """A site in React's markup. No two responses have the same bytes, but a page's ETag follows its price."""

    def __init__(self, prices: dict[str, str]) -> None:
        self.prices = prices
        self.statuses: list[int] = []
        super().__init__(ADDRESS, _Handler)


class _Handler(PageHandler):
    server: Shop

    def do_GET(self) -> None:
        name = self.path.removeprefix("/tea/")
        status, body, price = 404, "", self.server.prices.get(name)
        if self.path == "/":
            status, body = 200, "".join(f'<a href="/tea/{tea}">{tea}</a>' for tea in PRICES)
        elif price and self.headers["If-None-Match"] == f'"{price}"':
            status = 304
        elif price:
            status = 200
            body = f"<h1>{name}</h1><p class=price>$<!-- -->{price}<p class=note><i class=hidden>Sold out</i></p>"
            body += f"<input type=hidden value={uuid.uuid4()}>"
        self.server.statuses.append(status)
        headers = {"ETag": f'"{price}"'} if price else {}
        self.respond(status, body, **headers)


def record(home: Path) -> None:
    from store_crawls import FUTURE_CLOCK, _delete_machine_files, home_environment  # type: ignore[import-not-found]

    with tempfile.TemporaryDirectory() as clock, Shop(PRICES):
        Path(clock, "sitecustomize.py").write_text(FUTURE_CLOCK)
        os.environ["PYTHONPATH"] += os.pathsep + clock
        os.environ.update(home_environment(home), SWARM_NAME="alice")
        subprocess.run([Path(sys.executable).with_name("swarm"), *CRAWL, "-o", home.parent / "rows.jsonl"], check=True)
    _delete_machine_files(home)


if __name__ == "__main__":
    record(Path(sys.argv[1]))
