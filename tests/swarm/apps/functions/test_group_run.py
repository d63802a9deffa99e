"""A worker's fault within a group."""

from types import SimpleNamespace

import pytest

from swarm.apps.functions.group_run import GroupRun
from swarm.apps.functions.messages import Response
from swarm.content.call_groups import GroupResult, Span, encode_group
from swarm.content.call_reports import WORKER_FAULT
from swarm.content.calls import Group
from swarm.executors.base import TaskFailed

FAULT = TaskFailed(WORKER_FAULT, "its disk is full", retryable=False)


def run_first_call(limit_s):
    task = SimpleNamespace(is_replayed=False, attempt=1, reward_wei=None)
    group = GroupRun(Group(size=3, timeout_s=1.0, attempts=1, limit_s=limit_s), task, is_compared=False)
    group.add_result(Response(), b"1", ())
    return group


def test_automatic_group_keeps_its_results_and_leaves_the_call_all_attempts():
    group = run_first_call(limit_s=1.0)
    group.add_failure(FAULT)
    assert group.is_finished
    assert group.encode() == encode_group(GroupResult([Span([b"1"])], "", False))


def test_chunk_moves_to_another_worker():
    with pytest.raises(TaskFailed, match="its disk is full"):
        run_first_call(limit_s=None).add_failure(FAULT)
