"""Sample results, and a fuzzer that damages them under a memory cap. Usage: python -m MODULE SEED COUNT"""

import array
import dataclasses
import datetime as dt
import difflib
import enum
import io
import ipaddress
import json
import os
import pickle
import random
import resource
import subprocess
import sys
import time
import urllib.parse
import warnings
from collections import Counter, OrderedDict, defaultdict, deque, namedtuple
from http import HTTPStatus
from pathlib import Path
from types import SimpleNamespace

import attrs
import numpy as np
import pandas as pd
import pyarrow as pa
import pydantic
import pytz
from dateutil import tz
from scipy import sparse

from swarm.apps.programs.encoding.results import pack_result, unpack_result
from swarm.content.serialization.codec import Codec, Encoding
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


class Order(pydantic.BaseModel, extra="allow"):
    item: object
    count: int = 1
    _note: str = "none"


class Orders(pydantic.RootModel[list]):
    pass


AUTUMN = dt.datetime(2020, 10, 25, 2, 30)  # it occurs twice in Paris
ZONES = [
    pytz.UTC,
    pytz.timezone("EST"),
    pytz.FixedOffset(90),
    tz.tzutc(),
    tz.tzoffset("X", 60),
    tz.gettz("Europe/Paris"),
]
FRAME = pd.DataFrame({"a": [1], "b": ["x"], "c": pd.Categorical(["y"], ordered=True), "d": pd.array([1], "Int8")})
TABLE = pa.table({"a": [1, None], "b": ["x", "yz"], "c": pa.array([0, 1], pa.timestamp("ms", "UTC"))})
LIBRARY_OBJECTS = [
    *(subprocess.CompletedProcess(["ls"], 1, b"out"), urllib.parse.urlparse("//a:1/b?c"), difflib.Match(1, 2, 3)),
    *(time.gmtime(0), os.stat(os.__file__), os.times(), array.array("h", [1, -2]), io.BytesIO(b"ab")),
    *(io.StringIO("a\r\n", newline=""), ipaddress.ip_address("fe80::1%1"), ipaddress.ip_interface("10.0.0.1/8")),
    *(ipaddress.ip_network("10.0.0.0/8"), Order(item=Point(1), other=2), Orders([Order(item=1)])),
    *(AUTUMN.replace(tzinfo=zone, fold=1) for zone in ZONES),
    *(pytz.timezone("Europe/Paris").localize(AUTUMN, is_dst) for is_dst in (False, True)),
    *(dt.time(1, tzinfo=pytz.UTC), np.ma.masked, np.ma.array([1.5]), np.ma.array([1, 2], "i1", mask=[0, 0])),
    np.ma.array([[1, 2], [3, 4]], mask=[[0, 1], [0, 0]], fill_value=7, hard_mask=True).T,
    *(np.ma.array([(1, 2)], "i4,f8", mask=[(0, 1)]), np.rec.array([(1, "a")], names="n,s"), np.eye(2).view(np.matrix)),
    np.eye(2).view(np.memmap),
    *(FRAME.dtypes, pd.Series([Point(1)], ["a"], name="b"), pd.DatetimeTZDtype("s", "UTC")),
    *(TABLE, pa.concat_tables([TABLE, TABLE[1:]]), TABLE.to_batches()[0], pa.chunked_array([], pa.int8())),
    pa.array([True, None, False])[1:],
]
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
#: The audit events of the constructors. Only time zones are read from files.
HARMLESS_EVENTS = {"builtins.id", "array.__new__", "object.__getattr__", "object.__setattr__", "sys._getframe"}


def pack(value, may_pickle=False):
    packed = pack_result(value, {__name__}, may_pickle=may_pickle, dumps=pickle.dumps)
    return Codec().decode_result(Codec().encode_result(packed, Encoding.JSON_IF_SMALL).data)


def unpack(packed, may_pickle=False):
    return unpack_result(packed, {__name__}, may_pickle=may_pickle, loads=pickle.loads)


def damage_item(rng, item):
    if type(item) is np.ndarray and item.size and not item.dtype.hasobject and item.dtype.kind != "U":
        data = np.frombuffer(damage_item(rng, item.tobytes()), item.dtype)
        return rng.choice([data[1:], data[None], data.reshape(item.shape)]).copy()
    if type(item) is bytes and item:
        position = rng.randrange(len(item))
        return item[:position] + rng.randbytes(1) + item[position + 1 :]
    if type(item) in (list, tuple) and item:
        position = rng.randrange(len(item))
        return type(item)([*item[:position], *rng.choices(ODD_ITEMS, k=rng.randint(0, 2)), *item[position + 1 :]])
    return item


def damage(rng, original, items):
    steps = [list(step) for step in original]
    for _ in range(rng.randint(1, 2)):
        step = rng.choice(steps)
        position = rng.randrange(len(step))
        if rng.random() < 0.2:
            steps.insert(rng.randrange(len(steps)), list(step))
        elif position == 1:
            step[1] = "".join(rng.choices("=@", k=len(step) - 2))
        elif rng.random() < 0.3:
            step[position] = damage_item(rng, step[position])
        else:
            step[position] = rng.choice(rng.choice([items, ODD_ITEMS]))
    return {"$objects": steps}


def fuzz(values, seed, count, use=lambda _: None):
    """Return the number of damaged results that were accepted. ``use`` gets each of them."""
    rng = random.Random(seed)
    originals = [pack(value)["$objects"] for value in values]
    items = [item for steps in originals for step in steps for item in step]
    for steps in originals:  # libraries import modules and start threads on first use
        use(unpack({"$objects": steps}))
    warnings.simplefilter("ignore")
    used_bytes = int(Path("/proc/self/statm").read_text().split()[0]) * resource.getpagesize()
    resource.setrlimit(resource.RLIMIT_AS, (used_bytes + SPARE_BYTES,) * 2)
    events = []
    sys.addaudithook(lambda event, args: event in HARMLESS_EVENTS or events.append((event, args)))
    accepted = 0
    for _ in range(count):
        packed = damage(rng, rng.choice(originals), items)
        events.clear()
        try:
            value = unpack(packed)
        except MalformedInput as error:
            value = error
        assert all(event == "open" and "zoneinfo" in str(args[0]) for event, args in events), (events, packed)
        if isinstance(value, MalformedInput):
            assert not isinstance(value.__cause__, MemoryError), packed
        else:
            accepted += 1
            use(value)
    return accepted


def read_buffers(value):
    """Run the compiled code that trusts a value's indices."""
    if sparse.issparse(value) and max(value.shape) < 100:
        value.toarray()
    elif isinstance(value, pa.Table | pa.RecordBatch | pa.Array | pa.ChunkedArray):
        value.validate(full=True)


if __name__ == "__main__":
    print(fuzz(OBJECTS + LIBRARY_OBJECTS, *map(int, sys.argv[1:]), read_buffers))
