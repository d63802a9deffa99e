"""Fixtures that unpack the data recorded by ``scripts/dev/old_data``."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.scene import Scene
from tests.upgrade.recordings import extract_recording
from tests.upgrade.snapshot import Snapshot

HERE = Path(__file__).parent


@pytest.fixture
def scene(tmp_path: Path) -> Iterator[Scene]:
    with Scene(tmp_path) as opened:
        yield opened


@pytest.fixture(scope="module")
def builds(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory for what one recorded worker has installed, so that the next need not install it again."""
    return tmp_path_factory.mktemp("builds")


@pytest.fixture
def stored(scene: Scene) -> Path:
    """The root's data directory in format 1."""
    directory = scene.directory / "root-data"
    extract_recording("format_1.tar.xz", directory)
    return directory


@pytest.fixture
def snapshot() -> Snapshot:
    return Snapshot.read(HERE / "format_1.snapshot.jsonl.gz")
