"""The shortcuts for many objects change no pickle, and hide no object that must stay on this machine."""

import ctypes
import io
import mmap
import multiprocessing
import random
import sys
from datetime import date
from decimal import Decimal

import numpy as np
import pytest

from swarm.apps.programs.encoding.pickling import Pickler, reduce_for_multiprocessing
from swarm.apps.programs.guest.layers import CallReader
from swarm.apps.programs.pickles.bulk import BulkPickler
from swarm.apps.programs.pickles.restrictions import check_portable
from swarm.apps.programs.reasons import NeedsThisMachine
from tests.swarm.apps.programs.test_chunks import create_pickler

#: In each, an ordinary object precedes another of its class.
PAIRS = {
    "values": lambda: [date.min, date.max, Decimal(1), Decimal(2), np.float64(1), np.float64(2)],
    "generators": lambda: [random.Random(1), random._inst, np.random.RandomState(1), np.random.mtrand._rand],
    "streams": lambda: [io.StringIO(), sys.stdout],
    "functions": lambda: [check_portable, lambda: 1],
    "classes": lambda: [date, type("Local", (), {})],
    "arrays": lambda: [np.ones(2), np.ones(2, ">f8")],
}


@pytest.mark.parametrize("name", PAIRS)
def test_the_pickle_is_that_of_the_ordinary_pickler(name, monkeypatch):
    monkeypatch.setattr(sys, "stdout", io.StringIO())
    value = PAIRS[name]()
    bulk = BulkPickler({}, check_portable)
    ordinary = Pickler({}, check_portable)
    bulk.reduce_argument = ordinary.reduce_argument = reduce_for_multiprocessing
    assert bulk.dumps(value) == ordinary.dumps(value)


def test_only_the_first_date_is_examined_but_every_module():
    seen = []
    BulkPickler({}, seen.append).dumps([date.min, date.max, io, sys])
    assert [one for one in seen if not callable(one)] == [date.min, io, sys]


@pytest.mark.parametrize(
    "create",
    [
        lambda: [np.ones(1), np.ndarray(1, buffer=mmap.mmap(-1, 8))],
        lambda: [memoryview(b""), memoryview(mmap.mmap(-1, 8))],
        lambda: [ctypes.c_int(), multiprocessing.RawValue("i")],
    ],
    ids=["array", "view", "ctypes"],
)
def test_shared_memory_is_found_after_a_private_object_of_its_class(create):
    with pytest.raises(NeedsThisMachine):
        BulkPickler({}, check_portable).dumps(create())


def test_an_argument_within_a_large_one_keeps_its_identity():
    rows = [{} for _ in range(10_000)]
    parts, data = create_pickler().dumps(len, (rows, rows[7]), {"last": rows[-1]})
    _, _, (copy, row), options = CallReader([part.read() for part in parts]).load(0, [1], data)
    assert row is copy[7]
    assert options["last"] is copy[-1]
