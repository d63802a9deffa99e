"""Which tasks get a copy."""

from types import SimpleNamespace

import pytest

from swarm.apps.programs.job.stragglers import Stragglers
from swarm.wire.workers import KindSupport


def list_workers(*names):
    return KindSupport(workers=len(names), instances=tuple(f"{name}/1" for name in names))


def select(*, call_s=None, age_s=100, idle=1, is_online=True, is_isolated=True):
    """Return the workers that the copy of bob's task avoids, or None if it gets none. Others take 10 s for a call."""
    stragglers = Stragglers()
    everyone = list_workers("alice", "bob", "carol")
    others = list_workers("alice", "carol")
    stragglers.record_workers(everyone, everyone if is_isolated else others)
    if not is_online:
        stragglers.record_workers(others, others)
    for worker, took_s in {"alice": 10, "bob": call_s}.items():
        manifest = took_s and SimpleNamespace(worker=worker, outcomes=[SimpleNamespace(took_s=took_s)])
        stragglers.record_result("f", SimpleNamespace(manifest=manifest, finished_at=1000), 1)
    view = SimpleNamespace(id="task", assignee="bob", instance="1", granted_at=1000 - age_s)
    run = SimpleNamespace(job="job", client=SimpleNamespace(tasks=lambda **_: [view]))
    return stragglers.select(run, {"task": ("f", 1)}, idle).get("task")


@pytest.mark.parametrize(
    ("situation", "avoided"),
    [
        ({}, ("bob",)),
        ({"age_s": 15}, None),
        ({"call_s": 100, "age_s": 0}, ("bob",)),
        ({"call_s": 12}, None),  # the call is long, but the worker is not slow
        ({"idle": 0}, None),
        ({"is_isolated": False}, None),
        ({"is_online": False, "age_s": 0, "idle": 0}, ()),
        ({"is_online": False, "idle": -1}, None),
        ({"is_online": False, "is_isolated": False}, None),
    ],
)
def test_only_a_slow_or_offline_isolated_worker_has_its_task_copied(situation, avoided):
    assert select(**situation) == avoided
