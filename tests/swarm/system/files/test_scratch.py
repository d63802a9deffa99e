"""Temporary databases."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import pytest

from swarm.errors import SwarmError
from swarm.system.files.scratch import DiskSet, ScratchDatabase


def test_a_disk_set_behaves_like_a_set_in_any_thread():
    keys = DiskSet(["b", "a", "b"])
    with ThreadPoolExecutor(1) as pool:
        assert list(pool.map(keys.insert, ["a", "1", "01", "1"])) == [False, True, True, False]
    keys.discard("b")
    keys.discard("c")

    assert list(keys) == ["01", "1", "a"]
    assert keys == {"01", "1", "a"}
    assert "b" not in keys
    assert frozenset({"c"}) | keys == {"01", "1", "a", "c"}


def test_a_full_disk_is_explained():
    database = ScratchDatabase("item (value)")
    database.execute("PRAGMA max_page_count = 4")

    with pytest.raises(SwarmError, match=r"cannot write a temporary file: .* full") as caught:
        database.execute("INSERT INTO item VALUES (?)", bytes(100_000))
    assert "TMPDIR" in caught.value.hint
