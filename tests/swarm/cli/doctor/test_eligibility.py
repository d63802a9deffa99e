"""Tests for the check of why a worker has no task."""

from types import SimpleNamespace

import pytest

from swarm.cli.doctor.eligibility import _check_work
from swarm.cli.doctor.finding import FindingLevel


@pytest.mark.parametrize(
    ("codes", "is_ok"), [(["host_paced"], True), (["host_busy"], True), (["host_paced", "forbidden"], False)]
)
def test_waiting_only_for_a_rate_limit_is_not_a_warning(codes, is_ok):
    diagnostics = SimpleNamespace(
        worker=SimpleNamespace(stall=None, active=0, free=8),
        next_tasks=3,
        may_have=0,
        refusals=[SimpleNamespace(code=code, message=code) for code in codes],
    )
    assert (_check_work(diagnostics).verdict is FindingLevel.OK) is is_ok
