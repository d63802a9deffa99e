"""Arrays and errors are those of the pool that a drop-in replaces."""

from multiprocessing.reduction import ForkingPickler

import numpy as np
import pytest
from joblib.externals.loky.process_executor import TerminatedWorkerError

from swarm.apps.functions.pool.futures import CallFuture
from swarm.apps.programs.encoding.pickling import reduce_for_loky, reduce_for_multiprocessing
from swarm.apps.programs.encoding.results import pack_result
from swarm.apps.programs.guest.layers import CallReader
from swarm.apps.programs.joblib_backend import _finish
from swarm.apps.programs.pickles.references import Pickled
from swarm.errors import TaskError, UnsupportedValue


def dumps(value, reduce_argument=None):
    return Pickled(value, (), {}, lambda _: None, reduce_argument).data


def describe(array):
    return array.flags.writeable, array.dtype.str, array.tolist()


@pytest.mark.parametrize("array", [np.frombuffer(bytes(8)), np.frombuffer(bytes(8000)), np.arange(3, dtype=">i4")])
def test_an_array_arrives_as_in_the_standard_pools(array):
    expected = ForkingPickler.loads(ForkingPickler.dumps(array))
    assert describe(ForkingPickler.loads(dumps(array, reduce_for_multiprocessing))) == describe(expected)
    assert describe(ForkingPickler.loads(dumps(array, reduce_for_loky))) == describe(array)


@pytest.mark.parametrize("reduce_argument", [reduce_for_multiprocessing, reduce_for_loky])
def test_an_ordinary_array_keeps_the_pickle_that_earlier_runs_have_recorded(reduce_argument):
    array = np.arange(3)
    assert dumps(array, reduce_argument) == dumps(array)


def test_a_small_array_can_be_resized():
    _, _, (array,), _ = CallReader([dumps((len, None))]).load(0, [], dumps(((np.arange(3),), {})))
    array.resize(5, refcheck=False)
    assert array.tolist() == [0, 1, 2, 0, 0]


def test_a_memmap_stays_read_only_with_joblib(tmp_path):
    np.arange(4.0).tofile(tmp_path / "numbers")
    array = np.memmap(tmp_path / "numbers", float, "r", offset=8)
    copy = ForkingPickler.loads(dumps(array, reduce_for_loky))
    assert (type(copy), copy.filename, copy.offset, describe(copy)) == (np.memmap, array.filename, 8, describe(array))


def test_a_result_that_maps_a_file_is_not_copied(tmp_path):
    array = np.memmap(tmp_path / "numbers", float, "w+", shape=2)
    with pytest.raises(UnsupportedValue, match="maps a file"):
        pack_result(array, (), may_pickle=False, dumps=dumps)


@pytest.mark.parametrize("reason", ["crashed", "run_too_long"])
def test_only_a_crash_is_a_terminated_worker_for_joblib(reason):
    future = CallFuture()
    _finish(future, False, TaskError("fit", "task", reason, "it ended"))
    error = future.exception()
    assert (isinstance(error, TaskError), error.reason) == (True, reason)
    assert isinstance(error, TerminatedWorkerError) == (reason == "crashed")
