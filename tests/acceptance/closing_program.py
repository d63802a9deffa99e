"""A program that ends pools and clients in every way, and then uses files.  Arguments: DIRECTORY SITE_URL ROUNDS."""

import contextlib
import gc
import itertools
import os
import signal
import sys
import threading
from pathlib import Path

import swarm
from harness.scene import until
from swarm.client import Client
from swarm.client.profile import read_profile
from swarm.errors import ClosedError
from tests.acceptance import pool_tasks as tasks

CONTENT = b"SQLite format 3\0" * 8
#: More than the descriptors that a pool frees.
FILES = 12


def open_client():
    profile = read_profile(os.environ)
    return Client(profile.url, profile.key)


def leave_block():
    with swarm.Pool() as pool:
        assert list(pool.map(tasks.square, range(3))) == [0, 1, 4]


def shut_down():
    pool = swarm.Pool()
    assert pool.submit(tasks.square, 2).result() == 4
    pool.shutdown()


def raise_exception():
    with contextlib.suppress(swarm.TaskError), swarm.Pool() as pool:
        pool.submit(tasks.look_up, "b").result()


def press_ctrl_c():
    with contextlib.suppress(KeyboardInterrupt), swarm.Pool(labels=["nobody"]) as pool:
        future = pool.submit(tasks.square, 2)
        signal.raise_signal(signal.SIGINT)
    assert future.cancelled()


def break_from_map():
    with swarm.Pool() as pool:
        for _ in pool.map(tasks.square, itertools.count(), buffersize=3):
            break


def discard_pool():
    assert swarm.Pool().submit(tasks.square, 2).result() == 4
    gc.collect()
    until(lambda: threading.active_count() == 1, "the discarded pool to stop")


def borrow_client():
    with open_client() as client:
        with swarm.Pool(client=client) as pool:
            assert pool.submit(tasks.square, 2).result() == 4
        assert threading.active_count() == 1
        results = client.results(pool.job)
        assert next(results).records[0]["result"] == 4


def close_during_long_poll():
    errors = []

    def follow():
        try:
            list(client.as_completed(job))
        except ClosedError as exc:
            errors.append(exc)

    with open_client() as client:
        job = client.open_job()
        thread = threading.Thread(target=follow)
        thread.start()
        client.job(job)
    thread.join()
    assert len(errors) == 1


def break_from_crawl():
    with open_client() as client:
        for _ in swarm.crawl(sys.argv[2], title="title::text", client=client):
            break


ENDINGS = (
    leave_block,
    shut_down,
    raise_exception,
    press_ctrl_c,
    break_from_map,
    discard_pool,
    borrow_client,
    close_during_long_poll,
    break_from_crawl,
)


def check_files(paths):
    """Open files on the descriptors that have just been freed, and give any thread the time to damage them."""
    with contextlib.ExitStack() as stack:
        files = [stack.enter_context(path.open("r+b", buffering=0)) for path in paths]
        left = [thread for thread in threading.enumerate() if thread is not threading.main_thread()]
        for thread in left:
            thread.join(5)
        assert [file.read() for file in files] == [CONTENT] * FILES
    assert [path.read_bytes() for path in paths] == [CONTENT] * FILES
    assert not left, left


def main():
    paths = [Path(sys.argv[1], f"file-{number}") for number in range(FILES)]
    for path in paths:
        path.write_bytes(CONTENT)
    for ending in itertools.islice(itertools.cycle(ENDINGS), int(sys.argv[3])):
        print(ending.__name__, flush=True)
        ending()
        check_files(paths)


if __name__ == "__main__":
    main()
