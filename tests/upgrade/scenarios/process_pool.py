"""Globals, an initializer, large arguments, output and exceptions, with ProcessPoolExecutor."""

import dataclasses
import functools
import sqlite3
import xml.dom.minidom
from concurrent.futures import ProcessPoolExecutor

WEIGHTS = {"assam": 2}
SETTINGS = {}
DATABASE = sqlite3.connect(":memory:")


@dataclasses.dataclass
class Order:
    tea: str
    weight: int


class UnknownTeaError(Exception):
    pass


def set_unit(unit):
    SETTINGS["unit"] = unit


@functools.cache
def read_tag(text):
    return xml.dom.minidom.parseString(text).firstChild.tagName  # noqa: S318


def weigh(tea, padding=b""):
    if tea not in WEIGHTS:
        raise UnknownTeaError(Order(tea, 0))
    (weight,) = DATABASE.execute("SELECT ?", [WEIGHTS[tea] + len(padding)]).fetchone()
    return Order(read_tag(f"<{tea}/>"), weight), SETTINGS["unit"]


def announce(tea):
    print("packing", tea, flush=True)


if __name__ == "__main__":
    WEIGHTS["sencha"] = 3
    with ProcessPoolExecutor(2, initializer=set_unit, initargs=["kg"]) as pool:
        print(list(pool.map(weigh, ["assam", "sencha"] * 3, [bytes(50_000)] * 6, chunksize=2)))
        print(repr(pool.submit(weigh, "mate").exception()))
        try:
            list(pool.map(weigh, ["assam", "mate"], chunksize=2))
        except UnknownTeaError as error:
            print(error.args, flush=True)
        pool.submit(announce, "assam").result()
