"""A program whose sent functions start processes of their own."""

import multiprocessing
import os

import joblib
import numpy

import swarm

#: joblib passes an array of this size through a file in shared memory.
ARRAY_SIZE = 1_000_000


def add_up(values):
    return int(sum(values)), os.getpid()


def check_answers(answers):
    """Return the sums, after checking that other processes have computed them."""
    assert all(pid != os.getpid() for _, pid in answers), answers
    return [total for total, _ in answers]


def use_joblib():
    arrays = [numpy.full(ARRAY_SIZE, number) for number in range(3)]
    return check_answers(joblib.Parallel(n_jobs=2)(joblib.delayed(add_up)(array) for array in arrays))


def use_multiprocessing(method):
    with multiprocessing.get_context(method).Pool(2) as processes:
        return check_answers(processes.map(add_up, [[1, 2], [3, 4]]))


if __name__ == "__main__":
    with swarm.Pool(labels=["alice"]) as pool:
        assert pool.submit(use_joblib).result() == [0, ARRAY_SIZE, 2 * ARRAY_SIZE]
        for method in multiprocessing.get_all_start_methods():
            assert pool.submit(use_multiprocessing, method).result() == [3, 7], method
