"""The order and identity of a spool's entries across commands."""

from __future__ import annotations

import tracemalloc
from contextlib import closing
from pathlib import Path

import pytest

from swarm.apps.crawler.outputs.spool import Spool

FIRST = "1" * 36
SECOND = "2" * 36


def test_an_entry_replaces_that_of_its_task_at_any_position(tmp_path: Path) -> None:
    with closing(Spool(tmp_path, ["run"])) as spool:  # as stored by an earlier release, without positions
        spool.add(FIRST, b"stale")
        spool.add(SECOND, b"stale")

    with closing(Spool(tmp_path, ["run"])) as spool:
        spool.add(FIRST, b"queued last", position=256)
        spool.add(SECOND, b"queued first", position=1)
        assert list(spool) == [b"queued first", b"queued last"]


def test_entries_of_earlier_releases_are_downloaded_again(tmp_path: Path) -> None:
    with closing(Spool(tmp_path, ["run"])) as spool:
        spool.add(SECOND, b"current", position=2)
    [file] = tmp_path.iterdir()
    file.write_bytes(f"{FIRST} 1 3\nold".encode() + file.read_bytes())

    with closing(Spool(tmp_path, ["run"])) as spool:
        assert spool.known == {SECOND}
        spool.add(FIRST, b"new", position=1)
        assert list(spool) == [b"new", b"current"]


@pytest.mark.slow
def test_entries_are_sorted_without_being_listed_in_memory(tmp_path: Path) -> None:
    count = 20_000  # their IDs must outweigh the buffers, which have 128 kB each from Python 3.14
    with closing(Spool(tmp_path, ["run"])) as spool:
        tracemalloc.start()
        try:
            for number in range(count):
                spool.add(f"{number:036}", b"%d" % (count - number), position=count - number)
            assert all(int(entry) == number for number, entry in zip(range(1, count + 1), spool, strict=True))
            _, peak_bytes = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
    assert peak_bytes < count * len(FIRST)


@pytest.mark.slow
def test_a_resumed_spool_does_not_list_its_tasks_in_memory(tmp_path: Path) -> None:
    count = 20_000  # their IDs must outweigh the buffers, which have 128 kB each from Python 3.14
    with closing(Spool(tmp_path, ["run"])) as spool:
        for number in range(count):
            spool.add(f"{number:036}", b"row")

    tracemalloc.start()
    try:
        with closing(Spool(tmp_path, ["run"])) as spool:
            assert len(spool.known) == count
            assert f"{7:036}" in spool.known
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < count * len(FIRST)
