"""A one-hour root outage in virtual time, while workers have requests in flight."""

from __future__ import annotations

from pathlib import Path

import pytest

from harness.simulation.fleet import Fleet, open_fleet
from harness.simulation.scenarios import new_database
from harness.simulation.sites import SimulatedSite
from rendezvous.ledger.settings import LedgerSettings
from swarm.model import Transition

HOUR_S = 3600.0
#: Longer than the lease, so responses arrive after the leases have expired.
LATENCY_S = 20.0


def finish(fleet: Fleet, tasks: int) -> None:
    """Run until all tasks have completed, for at most ten minutes."""
    fleet.timeline.run_until(fleet.now + 600.0, unless=lambda: fleet.completed == tasks)
    assert fleet.completed == tasks


@pytest.mark.slow
@pytest.mark.parametrize("restarted", [False, True])
def test_results_survive_root_outage_without_refetching(tmp_path: Path, restarted: bool) -> None:
    site = SimulatedSite(name="site.test", latency_s=LATENCY_S)
    settings = LedgerSettings(host_rate_per_s=0.0, first_lease_s=15.0)
    with open_fleet(new_database(tmp_path / "ledger.sqlite"), [site], settings, workers=3, slots=8) as fleet:
        tasks = fleet.submit([site.name] * 100)
        fleet.run(10.0)
        done = fleet.completed
        fleet.root.kill()
        in_flight = len(site.request_times) - done
        fleet.run(HOUR_S / 2)
        if restarted:
            for worker in fleet.workers.values():
                worker.kill()
                worker.start()
        fleet.run(HOUR_S / 2)
        assert len(site.request_times) == done + in_flight  # no request starts during the outage
        fleet.root.start()
        fleet.run(5.0)
        assert fleet.completed >= done + in_flight
        finish(fleet, len(tasks))
        assert in_flight > 20
        assert len(site.request_times) == len(tasks)
        assert fleet.recorder.transitions[Transition.EXPIRE_LEASE.value] == 0
