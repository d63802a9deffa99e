"""Sample results, and a fuzzer that damages them under a memory cap. Usage: python -m MODULE SEED COUNT"""

import dataclasses
import datetime as dt
import enum
import json
import pickle
import random
import resource
import sys
from collections import Counter, OrderedDict, defaultdict, deque, namedtuple
from http import HTTPStatus
from pathlib import Path
from types import SimpleNamespace

import attrs
import numpy as np
from scipy import sparse

from swarm.content.serialization.codec import Codec, Encoding
from swarm.dropin.encoding.results import pack_result, unpack_result
from swarm.errors import MalformedInput

SPARE_BYTES = 300 * 10**6
Pair = namedtuple("Pair", "left right")
Color = enum.Enum("Color", "RED GREEN")
Access = enum.Flag("Access", "READ WRITE")


class Node:
    def __init__(self, **attributes):
        vars(self).update(attributes)


@dataclasses.dataclass(frozen=True, slots=True)
class Point:
    x: object


@attrs.frozen
class Price:
    amount: int


class Rows(list):
    pass


class Table(dict):
    pass


class Name(str):
    __slots__ = ()


class Finalized:
    def __del__(self):
        pass


class Restored:
    def __setstate__(self, state):
        raise AssertionError


class OrderError(Exception):
    def __init__(self, order, *, code):
        super().__init__(f"order {order} failed")
        self.code = code


OBJECTS = [
    *(Point(1), Price(2), Pair(Point(1), [2]), Color.RED, Access.READ | Access.WRITE, HTTPStatus.OK, Name("tea")),
    *(Rows([1, Point(2)]), Table(a=Point(dt.date(2020, 1, 2))), {Point(1): {Point(2)}}, frozenset({(Point(1),)})),
    *(OrderedDict(b=Point(1), a=2), Counter([Color.RED]), defaultdict(list, a=[Point(1)]), deque([Point(1)], 3)),
    *(SimpleNamespace(a=Point(1)), {"$pickle": b"text"}, {"$objects": []}, np.array([[Point(1), [2]]], object)),
    *(np.dtype("f4"), np.float32, np.arange(6).reshape(2, 3).T, OrderError(1, code=Color.RED), SystemExit(3)),
    *(OSError(2, "missing", "a.txt"), ExceptionGroup("all", [KeyError(1)]), json.JSONDecodeError("bad", "{", 1)),
    UnicodeDecodeError("utf-8", b"\xff", 0, 1, "invalid"),
    *(kind(np.eye(3)) for kind in (sparse.csr_array, sparse.csc_matrix, sparse.coo_array)),
]
ODD_ITEMS = [None, True, -1, 0, 1, 2, 3, 10**9, 2**62, 1e308, "", "__class__", "__dict__", "os", "system", "this"]
ODD_ITEMS += [range(10**12), np.array([0, 9, 0, 0]), np.array([-1, 0, 2**40]), np.empty((10**9, 0)), "object", "bytes"]


def pack(value, may_pickle=False):
    packed = pack_result(value, {__name__}, may_pickle=may_pickle, dumps=pickle.dumps)
    return Codec().decode_result(Codec().encode_result(packed, Encoding.JSON_IF_SMALL).data)


def unpack(packed, may_pickle=False):
    return unpack_result(packed, {__name__}, may_pickle=may_pickle, loads=pickle.loads)


def damage(rng, original, items):
    steps = [list(step) for step in original]
    for _ in range(rng.randint(1, 2)):
        step = rng.choice(steps)
        position = rng.randrange(len(step))
        if rng.random() < 0.2:
            steps.insert(rng.randrange(len(steps)), list(step))
        elif position == 1:
            step[1] = "".join(rng.choices("=@", k=len(step) - 2))
        else:
            step[position] = rng.choice(rng.choice([items, ODD_ITEMS]))
    return {"$objects": steps}


def main(seed, count):
    rng = random.Random(seed)
    originals = [pack(value)["$objects"] for value in OBJECTS]
    items = [item for steps in originals for step in steps for item in step]
    used_bytes = int(Path("/proc/self/statm").read_text().split()[0]) * resource.getpagesize()
    resource.setrlimit(resource.RLIMIT_AS, (used_bytes + SPARE_BYTES,) * 2)
    events = set()
    sys.addaudithook(lambda event, _: events.add(event))
    causes = []
    for _ in range(count):
        try:
            value = unpack(damage(rng, rng.choice(originals), items))
        except MalformedInput as error:
            causes.append(type(error.__cause__))
            continue
        if sparse.issparse(value) and max(value.shape) < 100:
            value.toarray()
    assert not any(issubclass(cause, MemoryError) for cause in causes)
    assert events <= {"builtins.id"}, events
    print(count - len(causes))


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
