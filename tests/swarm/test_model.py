"""A task's life, seen from each status and from each actor; which failures are tried again."""

from __future__ import annotations

import pytest

from swarm.model import (
    FATAL_REFUSALS,
    RETRYABLE_REASONS,
    TERMINAL,
    TRANSITIONS,
    Actor,
    Reason,
    RefusalCode,
    Status,
    Transition,
    is_retryable,
    sources,
    targets,
)

WAITING, PENDING, ACTIVE = Status.WAITING, Status.PENDING, Status.ACTIVE
COMPLETED, FAILED, CANCELLED = Status.COMPLETED, Status.FAILED, Status.CANCELLED

#: Whence, by which moves, whither.
LIFE: dict[Status | None, dict[Transition, set[Status]]] = {
    None: {Transition.SUBMIT: {PENDING, WAITING}},
    WAITING: {
        Transition.WAKE: {PENDING},
        Transition.FAIL_BY_HAND: {WAITING, FAILED},
        Transition.EXPIRE: {FAILED},
        Transition.UNFUND: {FAILED},
        Transition.CANCEL: {CANCELLED},
    },
    PENDING: {
        Transition.GRANT: {ACTIVE},
        Transition.FAIL_BY_HAND: {WAITING, FAILED},
        Transition.EXPIRE: {FAILED},
        Transition.UNFUND: {FAILED},
        Transition.CANCEL: {CANCELLED},
    },
    ACTIVE: {
        Transition.RENEW: {ACTIVE},
        Transition.COMPLETE: {COMPLETED},
        Transition.RELEASE: {PENDING},
        Transition.EXPIRE_LEASE: {PENDING, FAILED},
        Transition.QUARANTINE: {PENDING},
        Transition.RETRY: {WAITING},
        Transition.FAIL: {FAILED},
        Transition.FAIL_BY_HAND: {WAITING, FAILED},
        Transition.EXPIRE: {FAILED},
        Transition.UNFUND: {FAILED},
        Transition.CANCEL: {CANCELLED},
    },
    COMPLETED: {Transition.REJECT: {PENDING, FAILED}},
    FAILED: {Transition.REPLAY: {PENDING}},
    CANCELLED: {Transition.COMPLETE: {COMPLETED}},
}

POWERS: dict[Actor, set[Transition]] = {
    Actor.REQUESTER: {Transition.SUBMIT, Transition.CANCEL, Transition.REPLAY},
    Actor.WORKER: {Transition.GRANT},
    Actor.ASSIGNEE: {Transition.RENEW, Transition.COMPLETE, Transition.RELEASE, Transition.RETRY, Transition.FAIL},
    Actor.LEDGER: {
        Transition.WAKE,
        Transition.RELEASE,
        Transition.EXPIRE_LEASE,
        Transition.QUARANTINE,
        Transition.FAIL,
        Transition.EXPIRE,
        Transition.UNFUND,
    },
    Actor.OPERATOR: {
        Transition.RELEASE,
        Transition.QUARANTINE,
        Transition.FAIL_BY_HAND,
        Transition.CANCEL,
        Transition.REPLAY,
    },
    Actor.POLICY: {Transition.REJECT},
}


@pytest.mark.parametrize("status", [None, *Status])
def test_from_each_status_a_task_moves_only_as_the_transition_table_says(status: Status | None) -> None:
    assert {move: set(rule.targets) for move, rule in TRANSITIONS.items() if status in rule.sources} == LIFE[status]


@pytest.mark.parametrize("actor", Actor)
def test_each_actor_moves_tasks_only_as_is_its_own_to_do(actor: Actor) -> None:
    assert {move for move, rule in TRANSITIONS.items() if actor in rule.actors} == POWERS[actor]


@pytest.mark.parametrize("move", Transition)
def test_every_move_is_in_the_table_and_a_new_task_comes_from_no_status(move: Transition) -> None:
    assert targets(move) == TRANSITIONS[move].targets
    assert sources(move) == TRANSITIONS[move].sources - {None}
    assert (sources(move) == set()) == (move is Transition.SUBMIT)


def test_a_task_that_ended_is_granted_to_nobody() -> None:
    assert {
        status for status in Status if not {Transition.GRANT, Transition.WAKE, Transition.RENEW} & set(LIFE[status])
    } == TERMINAL


@pytest.mark.parametrize("reason", Reason)
def test_a_reason_of_ours_decides_by_itself_whether_it_is_tried_again(reason: Reason) -> None:
    passing = {"dns", "connect", "timeout", "http_5xx", "http_408", "worker_lost", "blocked", "executor_error"}
    for said in (None, True, False):
        assert is_retryable(reason, said) == (reason in RETRYABLE_REASONS) == (reason.value in passing)


def test_an_executors_own_word_is_tried_again_only_where_it_says_so() -> None:
    assert is_retryable("odd-page", True) is True
    assert is_retryable("odd-page", False) is False
    assert is_retryable("odd-page") is False


def test_a_worker_stops_only_where_asking_again_can_change_nothing() -> None:
    assert {RefusalCode.KEY_REVOKED, RefusalCode.VERSION_UNSUPPORTED, RefusalCode.FORBIDDEN} == FATAL_REFUSALS
