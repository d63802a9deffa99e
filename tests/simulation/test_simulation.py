"""A few seeds of the swarm simulation. ``scripts/checks/simulate`` runs more."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from harness.simulation.forecast import Forecast, Job
from harness.simulation.invariants import InvariantError
from harness.simulation.planted import Bug, plant
from harness.simulation.simulation import Simulation, Size
from rendezvous.ledger.db.engine import open_engine
from rendezvous.ledger.db.migrate import migrate
from tests.seeds import list_seeds

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def template(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return an empty ledger to copy. Creating the tables takes longer than a run."""
    path = tmp_path_factory.mktemp("template") / "ledger.sqlite"
    engine = open_engine(str(path))
    migrate(engine)
    engine.dispose()
    return path


def simulate(
    seed: int, template: Path, directory: Path, bug: Bug | None = None, size: Size | None = None
) -> Simulation:
    database = directory / f"{seed}.sqlite"
    shutil.copy(template, database)
    run = Simulation(seed, database, bug=bug, size=size)
    run.run()
    return run


@pytest.mark.parametrize("seed", list_seeds(6, in_ci=2))
def test_every_task_finishes_exactly_once(seed: int, template: Path, tmp_path: Path) -> None:
    run = simulate(seed, template, tmp_path)
    assert not run.checker.unfinished
    assert run.counts["commits"]


@pytest.mark.parametrize(("seed", "roots", "assigns"), [(13, 2, False), (19, 1, True)])
def test_every_task_finishes_with_two_roots_or_assign_mode(
    seed: int, roots: int, assigns: bool, template: Path, tmp_path: Path
) -> None:
    run = simulate(seed, template, tmp_path)
    assert (run.plan.roots, run.plan.assigns) == (roots, assigns)
    assert all(root.counts["commits"] for root in run.roots)
    assert not run.checker.unfinished


@pytest.mark.exhaustive
def test_explicit_size_is_respected(template: Path, tmp_path: Path) -> None:
    run = simulate(0, template, tmp_path, size=Size(workers=30, tasks=200))
    assert len(run.workers) == 30
    assert 150 < len(run.checker.tasks) < 250  # lost responses can cause extra submissions
    assert not run.checker.unfinished


@pytest.mark.exhaustive
@pytest.mark.parametrize("bug", list(Bug))
def test_a_planted_bug_is_found_within_100_seeds(bug: Bug, template: Path, tmp_path: Path) -> None:
    def run_seeds() -> None:
        for seed in range(100):
            simulate(seed, template, tmp_path, bug)

    try:
        with pytest.raises(InvariantError):
            run_seeds()
    finally:
        plant(None)


def test_forecast_respects_rate_limits(template: Path, tmp_path: Path) -> None:
    database = tmp_path / "ledger.sqlite"
    shutil.copy(template, database)
    job = Job(pages=400, hosts=4, every_s=0.5, latency_s=0.2, workers=2, slots=4)
    forecast = Forecast(job, database).run()
    assert forecast.hosts_rate_per_s == 8.0
    assert forecast.rate_per_s == pytest.approx(8.0, rel=0.1)
    assert forecast.done_s == pytest.approx(400 / 8, rel=0.2)
