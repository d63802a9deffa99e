"""Test executors, installed like real plugins as a module with an entry point."""

from __future__ import annotations

import itertools
from pathlib import Path
from typing import Any

POISON = """
import os, signal

class Poison:
    version = "1"

    async def run(self, task, tools):
        os.kill(os.getpid(), signal.SIGKILL)
"""
HELD = """
import os, trio
from swarm.content.manifest import UrlOutcome
from swarm.executors.base import Execution

class Held:
    version = "1"

    async def run(self, task, tools):
        while not os.path.exists(task.spec["until"]):
            await trio.sleep(0.02)
        return Execution(outcomes=tuple(UrlOutcome(url=url) for url in task.urls))
"""

_numbers = itertools.count(1)


def install(directory: Path, source: str) -> dict[str, str]:
    """Install an executor whose task kind is its class name in lower case.

    Returns:
        The environment variables that make it available to a worker.
    """
    class_name, _, _ = source.partition("class ")[2].partition(":")
    name = class_name.lower()
    dist_info = directory / f"{name}-1.dist-info"
    dist_info.mkdir(parents=True)
    (directory / f"{name}.py").write_text(source)
    (dist_info / "METADATA").write_text(f"Metadata-Version: 2.1\nName: {name}\nVersion: 1\n")
    (dist_info / "entry_points.txt").write_text(f"[swarm.executors]\n{name} = {name}:{class_name}\n")
    return {"PYTHONPATH": str(directory)}


class Hold:
    """A factory for ``held`` tasks, which run until the test releases them."""

    def __init__(self, directory: Path) -> None:
        self._release_file = directory / f"go-{next(_numbers)}"

    def task(self, host: str = "held.invalid") -> dict[str, Any]:
        return {"kind": "held", "urls": [f"http://{host}/{next(_numbers)}"], "spec": {"until": str(self._release_file)}}

    def release(self) -> None:
        self._release_file.touch()
