"""A few simulation seeds. ``scripts/checks/simulate_chain`` runs many more."""

from __future__ import annotations

from pathlib import Path

import pytest

from harness.chain.planted import Bug, plant
from harness.chain.restore_simulation import RestoreSimulation
from harness.chain.simulation import Simulation
from harness.chain.steady_simulation import SteadySimulation
from tests.seeds import list_seeds

pytestmark = pytest.mark.slow

#: An injected bug must be detected within this many seeds.
MAX_SEEDS = 100


#: Seeds that exposed bugs: a premature channel refresh, a resend loop and a lost attempt.
REGRESSION_SEEDS = (50, 98, 136)
SEEDS = (0, *REGRESSION_SEEDS)


@pytest.mark.parametrize("seed", SEEDS)
def test_ledger_and_chain_are_equal_after_any_run(seed: int, tmp_path: Path) -> None:
    Simulation(seed, tmp_path).run()


#: With restores: a late result after a cancellation, a stuck lost transaction, workers that share a payee,
#: a lost statement, and a second fetch whose funding the chain already has.
RESTORE_SEEDS = (9, 20, 41, 151, 353, 420)


@pytest.mark.parametrize(
    "seed", [*RESTORE_SEEDS, *(pytest.param(seed, marks=pytest.mark.exhaustive) for seed in (1, 2, 3))]
)
def test_each_fetch_is_paid_once_despite_restores(seed: int, tmp_path: Path) -> None:
    RestoreSimulation(seed, tmp_path).run()


@pytest.mark.parametrize("seed", list_seeds(4))
def test_completed_tasks_are_paid_without_a_refill_at_a_steady_price(seed: int, tmp_path: Path) -> None:
    SteadySimulation(seed, tmp_path).run()


def is_detected(bug: Bug, seed: int, directory: Path) -> bool:
    directory.mkdir()
    try:
        Simulation(seed, directory, bug=bug).run()
    except AssertionError:
        return True
    finally:
        plant(None)
    return False


@pytest.mark.parametrize(
    "bug", [pytest.param(bug, marks=pytest.mark.exhaustive if number else ()) for number, bug in enumerate(Bug)]
)
def test_injected_bug_is_detected(bug: Bug, tmp_path: Path) -> None:
    failing_seed = next((seed for seed in range(MAX_SEEDS) if is_detected(bug, seed, tmp_path / str(seed))), None)
    assert failing_seed is not None
    if failing_seed not in SEEDS:  # those are already known to pass without the bug
        Simulation(failing_seed, tmp_path).run()


@pytest.mark.exhaustive
def test_seed_replays_the_same_run(tmp_path: Path) -> None:
    traces: list[list[str]] = []
    for name in ("once", "again"):
        steps: list[str] = []
        (tmp_path / name).mkdir()
        Simulation(3, tmp_path / name, trace=steps.append).run()
        traces.append(steps)
    assert traces[0] == traces[1]
    assert len(traces[0]) > 100
