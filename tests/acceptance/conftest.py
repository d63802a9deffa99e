"""A scene for each acceptance test, and a chain for all; a failed one shows the tails of its processes' logs."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.acceptance.harness import Scene
from tests.rendezvous.chain.hardhat import Hardhat, running_hardhat


@pytest.fixture(scope="session")
def hardhat() -> Iterator[Hardhat]:
    """A chain whose clock is right; the one of ``tests/rendezvous/chain`` is set ahead."""
    with running_hardhat() as node:
        yield node


@pytest.fixture
def scene(tmp_path: Path) -> Iterator[Scene]:
    with Scene(tmp_path) as opened:
        yield opened


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item, call: pytest.CallInfo[None]) -> object:
    report = yield
    opened = getattr(item, "funcargs", {}).get("scene")
    if report.when == "call" and report.failed and isinstance(opened, Scene):
        report.sections.append(("processes of the scene", opened.tails()))
    return report


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    here = Path(__file__).parent
    for item in items:
        if item.path.is_relative_to(here):
            item.add_marker("acceptance")
