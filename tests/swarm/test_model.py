"""Tests for the transition table and retryable reasons."""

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
)

WAITING, PENDING, ACTIVE = Status.WAITING, Status.PENDING, Status.ACTIVE
COMPLETED, FAILED, CANCELLED = Status.COMPLETED, Status.FAILED, Status.CANCELLED

#: The expected target statuses per source status and transition.
LIFE_CYCLE: dict[Status | None, dict[Transition, set[Status]]] = {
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
        Transition.RENEW: {ACTIVE},
        Transition.FAIL_BY_HAND: {WAITING, FAILED},
        Transition.EXPIRE: {FAILED},
        Transition.UNFUND: {FAILED},
        Transition.CANCEL: {CANCELLED},
    },
    ACTIVE: {
        Transition.RENEW: {ACTIVE},
        Transition.COMPLETE: {COMPLETED},
        Transition.RELEASE: {PENDING, WAITING},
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

PERMISSIONS: dict[Actor, set[Transition]] = {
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
        Transition.REPLAY,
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
def test_transitions_per_status(status: Status | None) -> None:
    assert {
        transition: set(rule.targets) for transition, rule in TRANSITIONS.items() if status in rule.sources
    } == LIFE_CYCLE[status]


@pytest.mark.parametrize("actor", Actor)
def test_transitions_per_actor(actor: Actor) -> None:
    assert {transition for transition, rule in TRANSITIONS.items() if actor in rule.actors} == PERMISSIONS[actor]


@pytest.mark.parametrize("transition", Transition)
def test_only_submit_has_no_source_status(transition: Transition) -> None:
    assert (TRANSITIONS[transition].sources <= {None}) == (transition is Transition.SUBMIT)


def test_finished_task_cannot_be_granted() -> None:
    assert {
        status
        for status in Status
        if not {Transition.GRANT, Transition.WAKE, Transition.RENEW} & set(LIFE_CYCLE[status])
    } == TERMINAL


@pytest.mark.parametrize("reason", Reason)
def test_built_in_reason_ignores_retry_hint(reason: Reason) -> None:
    transient = {"dns", "connect", "timeout", "http_5xx", "http_408", "worker_lost", "blocked", "executor_error"}
    transient.add("crashed")
    for hint in (None, True, False):
        assert is_retryable(reason, hint) == (reason in RETRYABLE_REASONS) == (reason.value in transient)


def test_custom_reason_follows_retry_hint() -> None:
    assert is_retryable("odd-page", True) is True
    assert is_retryable("odd-page", False) is False
    assert is_retryable("odd-page") is False


def test_fatal_refusal_codes() -> None:
    assert {RefusalCode.KEY_REVOKED, RefusalCode.VERSION_UNSUPPORTED, RefusalCode.FORBIDDEN} == FATAL_REFUSALS
