"""Tasks pass the own lane's pipe whole and in order."""

import multiprocessing
import pickle
import random
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest

from swarm.apps.programs.guest.task_pipe import END, encode_task, read_task, write_message


@pytest.fixture
def pipe():
    reader, writer = multiprocessing.Pipe(duplex=False)
    with reader, writer:
        yield reader, writer


def test_tasks_that_exceed_the_pipe_arrive_unchanged(pipe):
    reader, writer = pipe
    tasks = {size + 1: [random.Random(size).randbytes(size), "end"] for size in (0, 65_535, 65_536, 3_000_000)}
    with ThreadPoolExecutor(1) as thread:
        for message in (*map(encode_task, tasks, tasks.values()), END):
            thread.submit(write_message, writer, message)
        *received, last = [read_task(reader) for _ in range(len(tasks) + 1)]
    assert [(number, pickle.loads(data)) for number, data in received] == list(tasks.items())  # noqa: S301
    assert last == (0, b"")


def test_a_large_pickle_is_not_copied():
    data = bytes(1_000_000)
    assert any(piece is data for piece in encode_task(1, [data]))


def test_an_array_arrives_as_it_was_submitted(pipe):
    reader, writer = pipe
    array = np.ones((300, 200), order="F")
    message = encode_task(1, array)
    array[:] = 0
    with ThreadPoolExecutor(1) as thread:
        thread.submit(write_message, writer, message)
        _, data = read_task(reader)
    assert pickle.loads(data).sum() == 60_000  # noqa: S301


def test_half_a_task_from_a_killed_program_is_not_run(pipe):
    reader, writer = pipe
    write_message(writer, encode_task(1, [bytes(1_000_000)])[:1])
    writer.close()
    with pytest.raises(EOFError):
        read_task(reader)
