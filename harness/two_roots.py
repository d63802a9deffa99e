"""A second root of the same swarm."""

from __future__ import annotations

from pathlib import Path

from harness.preloaded import run
from harness.scene import Root, Scene


def second_root(scene: Scene, first: Root, *options: str) -> Root:
    """Start another root of the same swarm in its own data directory."""
    _share_swarm(first.data, scene.directory / "two-data")
    return scene.root(*options, name="two")


def _share_swarm(first: Path, second: Path) -> None:
    run("swarm-root", "init", "--data", str(second), "--swarm-of", str(first)).check_returncode()
