"""Acceptance test fixtures. The report of a failed test includes the end of each process's log."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.scene import Scene
from harness.services.hardhat import Hardhat, running_hardhat


@pytest.fixture(scope="session")
def hardhat() -> Iterator[Hardhat]:
    """Start a separate chain, because ``tests/rendezvous/chain`` moves its chain's clock forward."""
    with running_hardhat() as node:
        yield node


@pytest.fixture
def scene(tmp_path: Path) -> Iterator[Scene]:
    with Scene(tmp_path) as current_scene:
        yield current_scene


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item, call: pytest.CallInfo[None]) -> object:
    report = yield
    current_scene = getattr(item, "funcargs", {}).get("scene")
    if report.when == "call" and report.failed and isinstance(current_scene, Scene):
        report.sections.append(("process logs", current_scene.tails()))
    return report


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    here = Path(__file__).parent
    for item in items:
        if item.path.is_relative_to(here):
            item.add_marker("acceptance")
