"""Inputs on real roots and workers."""

from __future__ import annotations

from pathlib import Path

from scripts.bench.input_spread import measure


def test_workers_that_start_together_share_the_download(tmp_path: Path) -> None:
    assert 1 < measure(tmp_path, size_mb=25, workers=3, rate_mbit=40).copies < 2
