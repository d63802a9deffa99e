"""A program that was written for ``swarm python`` in version 0.4.0. Do not adapt it to later releases.

    python drop_in_program.py local | remote

It makes two calls, and reads a line. Unless that is ``die``, it then submits three more. Each call returns a random
mark, which shows whether it has run again.
"""

import functools
import logging
import os
import signal
import sqlite3
import sys
import xml.dom.minidom
from concurrent.futures import ProcessPoolExecutor
from decimal import Decimal
from pathlib import Path

PRICES = "assam 3.10\nceylon 4.00\nmatcha 9.95\nsencha 5.50\n"
DISCOUNTS = {"matcha": Decimal("0.95")}
SETTINGS = {}
#: This cannot be pickled, so workers run the statements above the guard.
DATABASE = sqlite3.connect(":memory:")


class Quote:
    """A plain class, because the pickle of a dataclass has the path of the standard library."""

    def __init__(self, price, currency, mark):
        self.price = price
        self.currency = currency
        self.mark = mark

    def __repr__(self):
        return f"Quote(price={self.price!r}, currency={self.currency!r}, mark={self.mark!r})"


class UnknownTea(Exception):
    pass


def set_currency(currency):
    SETTINGS["currency"] = currency


@functools.cache
def parse_price(text):
    return Decimal(text)


def quote(tea, count):
    prices = dict(map(str.split, Path("data/prices.txt").read_text().splitlines()))
    if tea not in prices:
        raise UnknownTea(tea, Quote(Decimal(0), SETTINGS["currency"], ""))
    print("quoting", tea, flush=True)
    price = count * (parse_price(prices[tea]) - DISCOUNTS.get(tea, 0))
    return Quote(price, SETTINGS["currency"], os.urandom(8).hex())


def quote_and_save(tea, count):
    result = quote(tea, DATABASE.execute("SELECT ?", [count]).fetchone()[0])
    document = xml.dom.minidom.parseString(f"<p>{result.price}</p>")  # noqa: S318 -- it uses a submodule
    Path(f"results/{tea}.xml").write_text(document.firstChild.toxml())
    logging.getLogger("shop").warning("saved %s", tea)
    return result


def main(place):
    # Results are reused only with the same build of Python, and with files that have the same times or that the
    # program writes itself. A recording can keep neither the build nor the times.
    sys.version = "3.11.0 (main, Jan  1 2026, 00:00:00) [GCC]"
    for name in ("data", "results"):
        Path(name).mkdir(exist_ok=True)
    Path("data/prices.txt").write_text(PRICES)
    function = quote if place == "local" else quote_and_save
    with ProcessPoolExecutor(2, initializer=set_currency, initargs=["EUR"]) as pool:
        for tea in ("assam", "ceylon"):
            print(pool.submit(function, tea, 2).result(), flush=True)
        if input() == "die":
            os.kill(os.getpid(), signal.SIGKILL)
        futures = [pool.submit(function, tea, 2) for tea in ("matcha", "sencha", "mate")]
        for future in futures:
            print(repr(future.exception() or future.result()), flush=True)


if __name__ == "__main__":
    main(sys.argv[1])
