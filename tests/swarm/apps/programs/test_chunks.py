"""The calls of a chunk share objects, and their hooks run, as in the standard pools."""

import functools
import json
import pickle
import re
import sys
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pandas as pd
import pytest

from harness.caller import Caller
from swarm.apps.programs.guest.layers import CallReader
from swarm.apps.programs.guest.shared_objects import is_unchanged
from swarm.apps.programs.pickles.parts import CallPickler, Parts
from swarm.apps.programs.pickles.references import Pickled

SWARM = [Path(sys.executable).with_name("swarm"), "python", "--local"]
PROGRAM = """
import collections, concurrent.futures, functools, json, multiprocessing
import joblib, numpy as np

multiprocessing.set_start_method("fork")

class Counted:
    count = 0
    def __getstate__(self):
        Counted.count += 1
        return {"number": Counted.count}
    def add(self, _item):
        self.number += 100
        return self.number
class Result:
    count = 0
    def __reduce__(self):
        self.count += 1
        return int, (self.count,)
def read(counted, *_):
    return counted.number
def subtract(signal, i):
    window = signal[i:i + 4]
    window -= window.min()
    return int(window.sum())
def append(job):
    job[-1][0].append(0)
    return len(job[-1][0])
def change_late(seen, number):
    if number % 400 == 150:
        seen.append(number)
    return sum(seen)

found = {}
with multiprocessing.Pool(2) as pool:
    signal, counted, holder = np.arange(44) ** 2, Counted(), ([],)
    found["views"] = [sum(pool.starmap(subtract, [(signal, i) for i in range(40)], size)) for size in (None, 5)]
    found["single"] = [pool.apply_async(read, [counted]).get() for _ in range(3)]
    found["bound"] = pool.map(counted.add, range(20))
    found["separate"] = pool.starmap(read, [(Counted(), counted) for _ in range(20)])
    found["nested"] = pool.map(append, [collections.deque([*range(300), holder]) for _ in range(20)])
with multiprocessing.Pool(2) as pool:
    found["late"] = pool.map(functools.partial(change_late, []), range(2400))[::10]
with multiprocessing.Manager() as manager, multiprocessing.Pool(2) as pool:
    found["proxy"] = pool.starmap(read, [(counted, manager.list())] * 20)
with concurrent.futures.ProcessPoolExecutor(2) as executor:
    found["executor"] = [list(executor.map(counted.add, range(20), chunksize=size)) for size in (1, 3)]
found["joblib"] = joblib.Parallel(2, batch_size=1)(joblib.delayed(read)(counted) for _ in range(6))
found["results"] = joblib.Parallel(2)(joblib.delayed(Result)() for _ in range(4))
print(json.dumps([found, Counted.count]))
"""
RESUMED = """
import functools, json, multiprocessing, pathlib

def add(seen, number):
    seen.append(int(pathlib.Path(f"{number}.txt").read_text()))
    return sum(seen)

with multiprocessing.Pool(2) as pool:
    print(json.dumps(pool.map(functools.partial(add, []), range(6), 3)))
"""
LOADED = """
import functools, multiprocessing

class Loaded:
    count = 0
    def __init__(self, _config, number):
        self.number = number
    def __setstate__(self, _state):
        Loaded.count += 1

with multiprocessing.get_context("spawn").Pool(2) as pool:  # without a guard, its processes get the class in a layer
    pool.map(functools.partial(Loaded, {}), range(24))
print(Loaded.count)
"""
ON_WORKER = """
import copyreg, functools, json, pickle
from swarm.apps.programs.guest import runner

class Score:
    def __init__(self, seen):
        self.seen, self.count = seen, 0
def reduce(score):
    score.count += 1
    return list, ([score.count, len(score.seen)],)
class Hooked(Score):
    __reduce__ = reduce
copyreg.pickle(Score, reduce)
def add(seen, kind):
    seen.append(0)
    return kind(seen)

rows = [(0, [], pickle.dumps(([kind], {}))) for kind in (Score, Hooked, Hooked)]
calls = pickle.dumps(rows) + pickle.dumps((1, True, 0.0))
*results, _ = runner.run([pickle.dumps((functools.partial(add, []), None))], calls, 1, [], [], True, None)
print(json.dumps([pickle.loads(*result.values()) for result in results]))
"""
OLDER_JOURNAL = """
from swarm.apps.programs import recorder
from swarm.apps.programs.resuming import records, runs
select_hash = recorder.select_hash
recorder.select_hash = lambda **_: select_hash(uses_blake3=False)
compute_key, add_record = recorder._compute_key, runs.Journal.add
recorder._compute_key = lambda *pieces: compute_key(*pieces[:-1])
runs.Journal.add = lambda self, one: add_record(
    self, records.Started(one.hash_seed, one.packages, one.is_own) if type(one) is records.Started else one
)
"""


@pytest.fixture
def run(tmp_path, shared_cache):
    """Return a function that runs ``main.py`` with a command, and returns its value and its messages."""

    def run(*command, cwd=""):
        done = caller.run(*command, "main.py", cwd=cwd)
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout), done.stderr

    with Caller(tmp_path, {"HOME": str(tmp_path / ".home"), "XDG_CACHE_HOME": shared_cache}) as caller:
        caller.activate(sys.prefix)
        caller.forks = True
        yield run


def create_pickler():
    def pickle_part(value, earlier, reduce_argument, **options):
        return Pickled(value, earlier, {}, lambda _: None, reduce_argument, **options)

    return CallPickler(SimpleNamespace(add_called=id, pickle_part=pickle_part), Parts(), None, is_joblib=False)


@pytest.mark.slow
def test_the_own_lane_gives_the_values_of_python(run, tmp_path):
    (tmp_path / "main.py").write_text(PROGRAM)
    expected, _ = run(sys.executable)
    assert (expected[0]["views"], expected[0]["single"]) == ([33880, 33880], [1, 2, 3])
    assert run(*SWARM, "--resume")[0] == expected  # this prepares even the shortest calls
    assert run(*SWARM)[0] == expected


@pytest.mark.slow
def test_a_worker_runs_the_hooks_of_results_once_after_the_last_call(run, tmp_path):
    (tmp_path / "main.py").write_text(ON_WORKER)
    assert run(sys.executable)[0] == 3 * [[1, 3]]


@pytest.mark.slow
def test_calls_that_change_a_shared_object_are_reused_only_together(run, tmp_path):
    (tmp_path / "main.py").write_text(RESUMED)
    for number in range(6):
        (tmp_path / f"{number}.txt").write_text("1")
    assert run(*SWARM, "--resume")[0] == [1, 2, 3, 1, 2, 3]
    (tmp_path / "4.txt").write_text("10")
    values, messages = run(*SWARM, "--resume")
    assert values == [1, 2, 3, 1, 11, 12]
    assert re.search("Reus(ing|ed the results of) 3 of 6 ", messages)  # a slow run gives its total at the end


@pytest.mark.slow
def test_each_reused_result_of_such_a_chunk_is_loaded_once(run, tmp_path):
    (tmp_path / "main.py").write_text(LOADED)
    run(*SWARM, "--resume")
    count, messages = run(*SWARM, "--resume")
    assert count == 24
    assert "Reused the results of 24 of 24 calls." in messages


@pytest.mark.slow
def test_the_chunks_of_an_older_version_run_again(run, tmp_path):
    (tmp_path / "main.py").write_text(OLDER_JOURNAL + RESUMED)
    for number in range(5):
        (tmp_path / f"{number}.txt").write_text("1")
    (tmp_path / "5.txt").write_text("0")
    run(*SWARM, "--resume")
    (tmp_path / "main.py").write_text(RESUMED)
    (tmp_path / "5.txt").write_text("10")
    values, messages = run(*SWARM, "--resume")
    assert values == [1, 2, 3, 1, 2, 12]
    assert "No results are reused" in messages


@pytest.mark.parametrize("last", [(3, "c"), ([], "c"), (3,)])
def test_the_items_of_a_chunk_arrive_with_one_copy_of_their_shared_object(last):
    config = {"scale": 2}
    items = [(config, 1, "a"), (config, 2, "b"), (config, *last)]
    parts, data = create_pickler().share(len, items)
    *_, copies = CallReader([part.data for part in parts]).load(0, range(1, len(parts)), data)
    assert copies == items
    assert copies[0][0] is copies[2][0]


@pytest.mark.parametrize("value", [3, "text", (1, None), Path("a"), np.dtype(float), range(3), len])
def test_calls_that_share_only_constants_are_independent(value):
    items = [(value, np.arange(3), []) for _ in range(3)]
    assert create_pickler().share(functools.partial(print, end=value), items) is None


@pytest.mark.parametrize("table", [np.arange(200_000), pd.DataFrame({"a": np.arange(200_000)})])
def test_all_chunks_have_one_part_for_a_large_argument(table):
    pickler = create_pickler()
    large = set()
    for chunk in range(4):
        options = {"chunk": chunk}
        parts, items = pickler.share(len, [(options, table, number) for number in range(3)])
        pickler.end_chunk()
        large.update(part for part in parts if part.size_bytes > 1000)
        assert len(items) < 1000
    assert len(large) == 1


@pytest.mark.parametrize(
    ("call", "may_divide"),
    [
        (lambda shared: shared["array"][:2] + 1, True),
        (lambda shared: shared["table"].groupby("a")["b"].sum().to_dict(), True),
        (lambda shared: shared["table"][shared["table"].a > 1].b.mean(), True),
        (lambda shared: shared["array"][:2].fill(7), False),
        (lambda shared: dict(shared)["seen"].append(1), False),
        (lambda shared: shared["generator"].random(), False),
        (lambda shared: shared["array"][:2], False),
        (lambda shared: {"seen": shared["seen"]}, False),
    ],
)
def test_a_chunk_is_divided_only_if_its_objects_are_neither_changed_nor_returned(call, may_divide):
    table = pd.DataFrame({"a": [1, 2], "b": [0.5, 1.5]})
    shared = {"array": np.arange(500), "table": table, "seen": [], "generator": np.random.default_rng(1)}
    reader = CallReader([pickle.dumps((shared,), 5)])
    (copy,) = reader.load(0, [], pickle.dumps(()))
    assert is_unchanged(reader, 1, [call(copy)]) == may_divide
