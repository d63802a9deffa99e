"""A program that was written against version 0.3.0. Do not adapt it to later releases.

    python code_program.py arrays | finished | interrupted DIRECTORY

Only the main block imports NumPy, so that the code can be sent without a package index.
"""

import dataclasses
import os
import sys
import tempfile
import threading
from decimal import Decimal
from pathlib import Path

import swarm

PRICES_FILE = "prices.txt"
PRICES = "assam 3.10\nceylon 4.00\nmatcha 9.95\nsencha 5.50\n"
TEAS = ["assam", "ceylon", "matcha", "sencha"]
CALLS_BEFORE_STALL = 2
#: The root keeps the first array in its ledger, and the second in its store.
SHAPES = [(2, 3), (100, 30)]
SETTINGS = {}


@dataclasses.dataclass
class Quote:
    price: Decimal
    currency: str


@swarm.task
def halve(array):
    return array / 2


def set_currency(currency):
    SETTINGS["currency"] = currency


def quote(order, stall_directory="") -> Quote:
    """On a worker that grants ``stall_directory``, only the first calls return."""
    tea, count = order
    if os.path.isdir(stall_directory) and tea not in TEAS[:CALLS_BEFORE_STALL]:
        threading.Event().wait()
    prices = dict(map(str.split, Path(__file__).with_name(PRICES_FILE).read_text().splitlines()))
    return Quote(count * Decimal(prices[tea]), SETTINGS["currency"])


def write_label(tea):
    path = Path(tempfile.mkdtemp(), "label.txt")
    path.write_text(tea.upper())
    return swarm.File(path)


def open_pool(name):
    prices = Path(__file__).with_name(PRICES_FILE)
    return swarm.Pool(name=name, include=[prices], initializer=set_currency, initargs=["EUR"])


def finish():
    with open_pool("finished") as pool, tempfile.TemporaryDirectory() as directory:
        print(pool.submit(quote, ("assam", 2)).result())
        print(pool.submit(write_label, "assam").result().save(directory).read_text())
        try:
            pool.submit(quote, ("mate", 1)).result()
        except KeyError as error:
            print(error.args)


def interrupt(stall_directory):
    with open_pool("interrupted") as pool:
        for tea in TEAS[:CALLS_BEFORE_STALL]:
            pool.submit(quote, (tea, 2), stall_directory).result()
        for tea in TEAS[CALLS_BEFORE_STALL:]:
            future = pool.submit(quote, (tea, 2), stall_directory)
        future.result()


if __name__ == "__main__":
    import numpy as np

    def halve_arrays():
        with swarm.Pool(name="arrays") as pool:
            list(pool.map(halve, [np.resize(np.array([1, np.nan, -np.inf], "f8"), shape) for shape in SHAPES]))

    {"arrays": halve_arrays, "finished": finish, "interrupted": interrupt}[sys.argv[1]](*sys.argv[2:])
