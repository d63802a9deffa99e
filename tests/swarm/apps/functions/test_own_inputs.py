"""Which of the files that a process's earlier calls have used count for a later one."""

import collections
import dataclasses
import enum
import functools
import itertools
import random
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest

from swarm.apps.functions.inputs import Inputs, read_arguments


def load(*_arguments):
    pass


@dataclasses.dataclass(slots=True)
class Job:
    name: object

    def run(self):
        pass


class Process:
    def __init__(self):
        self._inputs = Inputs()
        self.lasting = set()

    def call(self, call, paths):
        """Return the paths that count for a call, given its function and arguments, and the paths that it opens."""
        counting, lasting = self._inputs.add_call(read_arguments(*call), {path: path for path in paths})
        self.lasting |= lasting
        return counting | self.lasting


def list_counting(*calls):
    """Return the paths that count for the last of some calls, each of which is its argument and its paths."""
    process = Process()
    return [process.call((load, argument), paths) for argument, *paths in calls][-1]


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ((7, "data/img_007.png"), (8, "data/img_008.png")),
        (("data/cat.png", "data/cat.png"), ("data/big_dog.jpg", "data/big_dog.jpg")),
        (({"who": "ann"}, "data/ann/x.csv"), ({"who": "bob"}, "data/bob/y.csv")),
        ((("data", 1, 2), "data/1/2.csv"), (("data", 1, 3), "data/1/3.csv")),
    ],
)
def test_an_input_that_the_arguments_determine_counts_only_for_calls_that_name_it(first, second):
    assert list_counting(first, second) == {second[1]}
    assert list_counting(first, second, first[:1]) == {first[1]}
    assert list_counting(first, second, (list(range(9, 2000)),)) == {first[1], second[1]}


@pytest.mark.parametrize("cached", ["data/model.bin", "data/model_1.bin", "models/1.csv"])
def test_a_file_that_may_be_cached_counts_for_later_calls(cached):
    calls = [(f"data/{number}.csv", f"data/{number}.csv") for number in (1, 2, 3)]
    assert list_counting((*calls[0], cached), *calls[1:]) == {cached, "data/3.csv"}


def test_paths_that_share_some_words_stay_apart():
    process = Process()
    for kind, number in itertools.product(("cat", "dog"), range(200)):
        path = f"data/{kind}/img_{number}.png"
        assert process.call((load, Path(path), "data", None), [path]) == {path}


def test_a_number_that_is_also_in_the_suffix_costs_only_its_own_file():
    assert list_counting(*((number, f"data/{number}.h5") for number in range(9))) == {"data/5.h5", "data/8.h5"}


def test_a_call_that_seems_to_have_no_input_depends_on_all():
    assert list_counting((0, "shard_0"), (1, "shard_1"), (2,)) == {"shard_0", "shard_1"}


@pytest.mark.parametrize("opaque", [np.arange(2), "x" * 5000, b"x" * 5000, 2**300, [0.5] * 250, iter([])], ids=type)
def test_an_argument_that_cannot_be_searched_makes_each_input_count_from_then_on(opaque):
    inputs = Inputs()
    for number in (1, 2):
        inputs.add_call(read_arguments(load, number), {number: f"data/{number}"})
    results = [inputs.add_call(read_arguments(load, one, opaque), {one: f"data/{one}"}) for one in (3, 4)]
    assert results == [(set(), {1, 2, 3}), (set(), {4})]  # to repeat the earlier ones would take quadratic time


#: The ways to pass a name. Each returns a function and its first arguments.
FORMS = (
    lambda name: (load, name),
    lambda name: (load, {name: 0.5}),
    lambda name: (load, f"{name}.json"),
    lambda name: (load, Job(name)),
    lambda name: (load, SimpleNamespace(name=name)),
    lambda name: (load, enum.Enum("Name", {"ONLY": name}).ONLY),
    lambda name: (load, range(name, name + 1) if isinstance(name, int) else collections.deque([name])),
    lambda name: (load, np.array([name])),
    lambda name: (load, f"{name}{' ' * 5000}"),
    lambda name: (load, functools.partial(load, name)),
    lambda name: (functools.partial(load, key=name),),
    lambda name: (Job(name).run,),
    lambda name: (lambda: name,),
)


def create_template(rng):
    """Return a path with a gap for a name. Its other words may also be among the arguments."""
    start = rng.choice(["", "data/", "data/v1/", "data/2/", "a/run_3/", "data/b_"])
    return start + "{}" + rng.choice([".txt", ".h5", "_1.csv", "/part2.mp3", "/a.bin"])


@pytest.mark.parametrize("seed", range(4))
def test_every_file_that_a_call_names_counts_even_if_it_is_cached(seed):
    rng = random.Random(seed)
    for _ in range(100):
        template = create_template(rng)
        names = rng.choice([["a", "b", "iris", "big_cat"], [1, 2, 3, 5, 40], ["a1", "a2", "b1", "b2"]])
        sweep = list(itertools.product(names, rng.sample([1, 2, 3, 5, 10, 0.5, "a"], 3)))
        order = rng.choice(["by name", "by setting", "random"])
        if order == "by setting":
            sweep.sort(key=lambda pair: str(pair[1]))
        elif order == "random":
            rng.shuffle(sweep)
        forms = [
            FORMS[0],
            rng.choice(FORMS),
            rng.choice([FORMS[0], lambda name, one=template: (load, one.format(name))]),
        ]
        has_log = rng.random() < 0.5
        process = Process()
        cache = set()
        for name, setting in sweep:
            others = rng.sample(names, rng.choice([0, 0, 1]))
            used = {template.format(one) for one in (name, *others)}
            opened = (used - cache) | ({f"data/log-{name}-{setting}.out"} if has_log else set())
            cache |= used
            call = (*rng.choice(forms)(name), *others, setting)
            assert used <= process.call(call, sorted(opened)), (template, sweep, call)
