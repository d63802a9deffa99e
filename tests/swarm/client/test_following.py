"""Tests of a follower whose root gives scripted responses."""

from types import SimpleNamespace

import pytest

from swarm.client.following import Follower
from swarm.errors import JobPaused
from swarm.wire import FieldWarning, JobView
from swarm.wire.jobs import Completions

PAUSE = FieldWarning(field="price", message="price is missing", hint="", is_paused=True)


def build_status(warnings=(), **counts):
    return JobView(id="job", owner="alice", created_at=0.0, total=2, counts=counts, done=False, warnings=warnings)


def test_task_that_finishes_during_the_review_of_a_pause_is_yielded():
    settled = build_status((PAUSE,), pending=1, completed=1)
    last = SimpleNamespace(task="last", status="completed", position=0)
    pages = [
        Completions(items=(), cursor=1, job=build_status((PAUSE,), pending=1, active=1)),
        Completions(items=(last,), cursor=2, job=settled),
        Completions(items=(), cursor=2, job=settled),
    ]
    follower = Follower(
        SimpleNamespace(call=lambda *args, **kwargs: pages.pop(0)),
        "job",
        get_status=lambda: build_status(pending=1, active=1),
        review_status=lambda status: settled if status.warnings else status,
        sleep=lambda seconds: None,
        can_wait=True,
    )

    views = []
    with pytest.raises(JobPaused):
        views.extend(view for batch in follower.follow_in_batches(with_blocks=False) for view in batch.views)

    assert views == [last]
