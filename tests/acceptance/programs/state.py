"""A program without a main guard, whose calls depend on the state of its process."""

import dataclasses
import datetime
import decimal
import enum
import functools
import logging
import multiprocessing
import os
import sqlite3
import sys
import xml.dom.minidom
from random import random, seed

import settings

WEIGHTS = [0, 0]
ALIAS = WEIGHTS
TRUTH = random()
UNUSED = "unused"
model = None
database = sqlite3.connect(":memory:")


class Colour(enum.Enum):
    RED = 1


@dataclasses.dataclass
class Point:
    x: int
    colour: Colour = Colour.RED

    def scale(self, factor):
        return Point(self.x * factor * WEIGHTS[1])


class Rejected(Exception):
    pass


@functools.cache
def fibonacci(number):
    return number if number < 2 else fibonacci(number - 1) + fibonacci(number - 2)


def load(name):
    global model
    model = name
    WEIGHTS.append(3)


def describe(number):
    seed(number)
    clock = datetime.datetime.fromtimestamp(1_700_000_000)
    return model, ALIAS, random(), settings.Limits().apply(number), fibonacci(30), clock, 1 / decimal.Decimal(3)


def compare(truth, word_hash):
    document = xml.dom.minidom.parseString("<a/>").toxml()
    return truth == TRUTH, hash("word") == word_hash, os.environ["MODE"], sys.argv[1:], document


def query():
    return database.execute("SELECT 6 * 7").fetchone()


def talk():
    print("row\n" * 1000, end="", flush=True)
    logging.info("logged %d", 1)
    raise Rejected("two\nlines", 2)


def generate():
    yield -1
    raise KeyError("input")


WEIGHTS[:] = [1, 2]
settings.FACTOR = 10
settings.Limits.offset = 5
decimal.getcontext().prec = 5
os.environ["MODE"] = "fast"
logging.basicConfig(stream=sys.stdout, level=logging.INFO)
with multiprocessing.get_context("fork").Pool(initializer=load, initargs=["small"]) as pool:
    settings.FACTOR = -1  # too late for a fork
    print(pool.map(Point(1).scale, range(3)))
    print(list(pool.imap(describe, range(3), chunksize=2)))
    print(pool.starmap(compare, [(TRUTH, hash("word"))]), pool.apply(query), pool.map(abs, []), flush=True)
    for attempt in (lambda: pool.apply_async(talk).get(), lambda: list(pool.imap_unordered(abs, generate()))):
        try:
            attempt()
        except (Rejected, KeyError) as error:
            print(repr(error), type(error))
    pool.map_async(abs, [-1], callback=print)
    pool.close()
    pool.join()
print(input())
sys.exit(3)
