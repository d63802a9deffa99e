"""The comparison of a call's result on this machine with those of its runs on workers."""

import collections
import dataclasses
import datetime
import math
import random
import socket
import time

import numpy as np
import pandas as pd
import pytest

from swarm.apps.programs.checking.differences import Comparison, Run
from swarm.apps.programs.checking.outlines import outline_value
from swarm.apps.programs.guest.randomness import Randomness

HOST = socket.gethostname()
PID = 4711
Point = collections.namedtuple("Point", "x y")


@dataclasses.dataclass(slots=True)
class Fit:
    slope: float
    _cache: object = None


def compare(here, *there, is_random=False):
    runs = [Run(outline_value(value), 0.5) for value in (here, *there)]
    found = Comparison(runs[0], runs[1:], {PID}, is_random=is_random).differences
    return [f"{one.path}{one.element}: {one.here} {one.there}" for one in found]


@pytest.mark.parametrize(
    ("here", "there", "expected"),
    [
        (1.62, 9.80665, ": 1.62 9.80665"),
        (1, 0, ": 1 0"),
        (300, 7, ": 300 7"),
        ({"lifetime": 2.0}, {"lifetime": 3.0}, "['lifetime']: 2.0 3.0"),
        ("09:30 chr1:1000 5.5", "09:30 chr1:1000 7.5", ": '09:30 chr1:1000 5.5' '09:30 chr1:1000 7.5'"),
        (np.ma.array([1, 2], mask=[1, 0]), np.ma.array([1, 3], mask=[1, 0]), ".flat[1]: 2 3"),
        (10**30, 10**30 + 1, f": {10**30} {10**30 + 1}"),
        (math.nan, 0.0, ": nan 0.0"),
        ((256, 256), "skipped", ": 2 items 'skipped'"),
        ([1, 2, 3], [], ": 3 items 0 items"),
        ({"day": "Sunday"}, {"day": "Monday"}, "['day']: 'Sunday' 'Monday'"),
        (Point(1, Fit(2.0)), Point(1, Fit(3.0)), ".y.slope: 2.0 3.0"),
        ({1, 2}, {1, 3}, "[1]: '2' '3'"),
        (b"a,b\n1,2.5\n", b"a,b\n1,2.75\n", ", line 2: '1,2.5' '1,2.75'"),
        (b"\x89PNG" + bytes(900), b"", ": 904 bytes ''"),
        (np.array([[1, 2.5]]), np.array([[1, 3.5]]), ".flat[1]: 2.5 3.5"),
        (np.arange(3), np.arange(4), ": an array of shape (3,) an array of shape (4,)"),
        (pd.DataFrame({"a": [1], "b": ["x"]}), pd.DataFrame({"a": [1], "b": ["y"]}), "['b'][0]: 'x' 'y'"),
    ],
)
def test_a_part_on_which_the_workers_agree_is_a_difference(here, there, expected):
    assert compare(here, there, there) == [expected]
    assert compare(there, there, there) == compare(here, here, here) == []


@pytest.mark.parametrize(
    ("here", "there"),
    [
        pytest.param(0.1 + 0.2, 0.3, id="rounding"),
        pytest.param(1.00000001e20, 1e20, id="large"),
        pytest.param(3e-17, -1e-16, id="residual"),
        pytest.param(np.float32([1, 1e-7]), np.float32([1.000001, -1e-7]), id="single precision"),
        pytest.param("x = 0.30000000000000004", "x = 0.3", id="rounding in text"),
        pytest.param(*(f"Traceback (most recent call last):\n{one}KeyError" for one in ("  f()\n", "")), id="frames"),
        pytest.param("1.235", "1.234", id="last digit"),
        pytest.param(b"\xff" + bytes(5000), b"\xfe" * 5003, id="binary"),
        pytest.param(Fit(1.0, "filled"), Fit(1.0), id="private attribute"),
        pytest.param(f"ran on {HOST}.", "ran on sandbox.", id="host"),
        pytest.param({HOST: 1}, {"sandbox": 1}, id="host as key"),
        pytest.param((PID, f"worker-{PID}", np.array([PID, 1])), (2, "worker-2", np.array([2, 1])), id="process"),
        pytest.param((0.5, 480, "took 0.49 s"), (0.3, 310, "took 0.3 s"), id="rounded durations"),
        pytest.param({"load_time": 0.02}, {"load_time": 0.01}, id="named duration"),
        pytest.param(int(time.time()), int(time.time()) + 1, id="timestamp"),
        pytest.param(datetime.time(9, 59), datetime.time(10), id="time of day"),
    ],
)
def test_rounding_times_hosts_and_processes_are_no_difference(here, there):
    assert compare(here, there, there) == []


def test_a_part_that_varies_hides_only_itself():
    assert compare((3, 0.71), (1, 0.22), (1, 0.35), is_random=True) == ["[0]: 3 1"]
    assert compare([3, 0.41], [1, 0.22], [1, 0.35]) == ["[0]: 3 1"]


def test_many_random_values_do_not_agree_by_chance():
    generator = random.Random(0)
    runs = [[generator.randrange(2) for _ in range(1000)] for _ in range(4)]
    for convert in (list, np.array, lambda flips: dict(enumerate(flips))):
        assert compare(*map(convert, runs)) == []


def test_an_outline_is_small_and_keeps_its_values():
    cycle = [np.ones(10**6), list(range(10**6))]
    cycle.append(cycle)
    first, second = outline_value(cycle).members.values()
    cycle[0] += 1
    assert (first.elements.sum(), len(second.members) < 5000) == (100_000, True)


@pytest.mark.parametrize(
    ("source", "is_unseeded"),
    [
        ("1 + 1", False),
        ("random.seed(1), random.random()", False),
        ("np.random.seed(1), np.random.rand()", False),
        ("np.random.default_rng(1).random()", False),
        ("random.random()", True),
        ("np.random.rand()", True),
        ("np.random.default_rng().random()", True),
    ],
)
def test_unseeded_numbers_are_noticed(source, is_unseeded):
    randomness = Randomness(is_wanted=True)
    for _ in range(2):
        with randomness.watch():
            eval(source)  # noqa: S307
    assert randomness.list_verdicts() == [is_unseeded]
