"""A run of an older release is a valid baseline, although this release reads its pages differently."""

from __future__ import annotations

import json
from collections import Counter
from pathlib import Path

import pytest

from harness.preloaded import run
from tests.upgrade.recordings import extract_recording
from tests.upgrade.store_baseline import CRAWL, PRICES, Shop
from tests.upgrade.store_crawls import home_environment


@pytest.mark.slow
def test_only_the_changes_of_the_site_are_reported(tmp_path: Path) -> None:
    extract_recording("format_3.baseline.tar.xz", tmp_path)
    old_rows = [json.loads(line) for line in (tmp_path / "rows.jsonl").read_text().splitlines()]
    assert {(row["price"], row["note"]) for row in old_rows} == {("$", "Sold out")}
    env = {
        **home_environment(tmp_path / "home"),
        "SWARM_PROFILE": str(tmp_path / "profile.json"),
        "SWARM_NAME": "alice",
    }

    with Shop({**PRICES, "tea-a": "9.99", "tea-b": ""}) as shop:
        result = run("swarm", *CRAWL, "--since", "last", env=env)

    assert result.returncode == 0, result.stderr
    rows = {row["name"]: (row["_change"], row["price"]) for row in map(json.loads, result.stdout.splitlines())}
    assert rows == {name: ("unchanged", f"${price}") for name, price in PRICES.items()} | {
        "tea-a": ("changed", "$9.99"),
        "tea-b": ("gone", "$2.50"),
    }
    assert not Counter(shop.statuses)[304]
    assert "last run" not in result.stderr  # the field guard's warning about the note
