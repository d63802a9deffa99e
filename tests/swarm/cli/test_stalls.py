"""The warnings that commands print while they follow a job."""

from __future__ import annotations

import pytest

from swarm.cli.stalls import LOST_AFTER_S, Notices, open_notices
from swarm.errors import ApiUnreachable, UnreachableError
from swarm.wire import JobView
from swarm.wire.workers import Stall


def view(*stalls: Stall) -> JobView:
    return JobView(id="job", owner="alice", created_at=0, total=1, counts={}, done=False, stalls=stalls)


def test_each_problem_is_printed_when_it_begins_and_ends(capsys: pytest.CaptureFixture[str]) -> None:
    now = [0.0]
    notices, full = Notices(clock=lambda: now[0]), Stall(code="disk_full", message="/data is full", hint="add space")

    for _ in range(2):
        notices.update(view(full))
        notices.check_silence()
    now[0] += LOST_AFTER_S + 1
    notices.check_silence()
    notices.check_silence()
    notices.update(view())

    assert [line.partition(",")[0] for line in capsys.readouterr().err.splitlines()] == [
        "warning: /data is full; add space",
        "warning: lost the root",
        "reconnected to the root",
        "the stall has ended",
    ]


def test_root_that_stays_away_leaves_a_job_to_resume() -> None:
    with pytest.raises(UnreachableError, match="lost the root: refused") as caught, open_notices("JOB"):
        raise ApiUnreachable("http://root.test", "refused")

    assert "job JOB is saved" in str(caught.value.hint)
    assert not isinstance(caught.value, ApiUnreachable)  # which would add the advice to log out
