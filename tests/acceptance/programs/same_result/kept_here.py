"""Each pool depends on something that workers cannot have."""

import csv
import enum
import functools
import heapq
import inspect
import mimetypes
import multiprocessing
import operator
from multiprocessing.reduction import ForkingPickler

from _pace import ITEMS, pause


class Code(bytes, enum.Enum):
    def __new__(cls, number):
        member = bytes.__new__(cls, [number])
        member._value_ = number
        return member

    START = 2


class Reading:
    def __init__(self, source="the program"):
        self.source = source


def guess_type(_):
    pause()
    return mimetypes.guess_type("run.lab")


def split(_):
    pause()
    return tuple(*csv.reader(["a|b"], "pipes"))


def encode(_):
    pause()
    return Code.START.hex()


def measure(_):
    pause()
    return len(inspect.getsource(measure))


def read_source(reading):
    pause()
    return reading.source


def reset(state):
    state.append(0)
    return len(state)


def count(_):
    return reset(STATE)


def push(item):
    heapq.heappush(HEAP, item)
    return len(HEAP)


@functools.cache
def read_rate():
    return RATE


def convert(_):
    pause()
    return read_rate()


STATE = []
HEAP = []
RATE = 1
read_rate()
RATE = 2
mimetypes.add_type("text/x-lab", ".lab")
csv.register_dialect("pipes", delimiter="|")
ForkingPickler.register(Reading, lambda _: (Reading, ("the reducer",)))
for function in (guess_type, split, encode, measure, convert):
    with multiprocessing.get_context("fork").Pool(2) as pool:
        print(set(pool.map(function, ITEMS)))
with multiprocessing.get_context("fork").Pool(2) as pool:
    print(set(pool.map(read_source, [Reading() for _ in ITEMS])))
with multiprocessing.get_context("fork").Pool(1) as pool:
    print([pool.apply(operator.call, (count, item)) for item in ITEMS])
with multiprocessing.get_context("fork").Pool(1) as pool:
    print([pool.apply(push, (item,)) for item in ITEMS])
with multiprocessing.get_context("fork").Pool(2, maxtasksperchild=1) as pool:
    STATE.append(0)
    print(pool.map(count, ITEMS, chunksize=1)[-1])
