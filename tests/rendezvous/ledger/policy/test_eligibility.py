"""Tests for the eligibility of workers."""

from __future__ import annotations

from typing import Any

import attrs
import pytest

from rendezvous.ledger.policy.affinity import Context
from rendezvous.ledger.policy.egress import Flag
from rendezvous.ledger.policy.eligibility import (
    Candidate,
    Contexts,
    OperatorRules,
    Requirements,
    WorkerFacts,
    check_contexts,
    check_passed_over,
    check_requirements,
    check_suspect,
    decide,
)
from rendezvous.ledger.policy.hours import parse_hours
from rendezvous.ledger.policy.pauses import Pause, Scope, pauses_of
from rendezvous.ledger.policy.quarantine import CLEAN, HostRecord, start_quarantine
from rendezvous.ledger.policy.rate_limit import Bucket, new_bucket
from rendezvous.ledger.policy.retry import PASSED_OVER_S
from swarm.model import RefusalCode
from swarm.wire import Requires

BUCKET = new_bucket(rate_per_s=1.0, burst=1.0, now=0.0)


@attrs.frozen(kw_only=True)
class FakeFacts:
    kinds: frozenset[str] = frozenset({"fetch"})
    labels: frozenset[str] = frozenset()
    region: str | None = None
    versions: dict[str, str] = attrs.field(factory=dict)
    prefix: str | None = None
    slots: int = 8
    limits: None = None
    filter: None = None


def requiring(**requires: Any) -> Requirements:
    return Requirements(tier="bulk", kind="fetch", requires=Requires(**requires))


def test_every_worker_meets_the_retired_labels_of_a_stored_task() -> None:
    stored = requiring(labels=("fields", "steps", "sandbox:verdicts"), versions={"binary-values": "1"})
    assert check_requirements(stored, FakeFacts()) is None

    refusal = check_requirements(requiring(labels=("fields", "render")), FakeFacts())
    assert refusal.message == "the task requires label render, which this worker does not have"


def test_call_can_require_a_label_that_only_the_crawler_has_retired() -> None:
    call = Requirements(tier="bulk", kind="fn.ocr", requires=Requires(labels=("sandbox:verdicts", "pdf")))
    kinds = frozenset({"fn.ocr"})

    assert "label pdf" in check_requirements(call, FakeFacts(kinds=kinds)).message
    assert check_requirements(call, FakeFacts(kinds=kinds, labels=frozenset({"pdf"}))) is None


def test_unsupported_kind_is_rejected() -> None:
    refusal = check_requirements(requiring(), FakeFacts(kinds=frozenset({"noop"})))
    assert refusal is not None
    assert refusal.code is RefusalCode.KIND_UNSUPPORTED
    assert refusal.message == "this worker does not support tasks of kind fetch"


@pytest.mark.parametrize(
    ("requires", "facts"),
    [
        ({"region": "eu"}, {"region": "eu"}),
        ({"labels": ("gpu", "big")}, {"labels": frozenset({"gpu", "big", "more"})}),
        ({"versions": {"fetch": "2"}}, {"versions": {"fetch": "2", "noop": "1"}}),
        ({"profile": "osaka"}, {"labels": frozenset({"profile:osaka"})}),
    ],
)
def test_each_requirement_must_be_advertised(requires: dict[str, Any], facts: dict[str, Any]) -> None:
    assert check_requirements(requiring(**requires), FakeFacts(**facts)) is None
    refusal = check_requirements(requiring(**requires), FakeFacts())
    assert refusal is not None
    assert refusal.code is (RefusalCode.PROFILE if "profile" in requires else RefusalCode.REQUIRES_UNMET)


@pytest.mark.parametrize(
    ("requires", "message"),
    [
        ({"profile": "osaka"}, "the task requires profile osaka, which this worker does not have"),
        ({"region": "eu"}, "the task requires region eu, which this worker does not have"),
        ({"labels": ("gpu",)}, "the task requires label gpu, which this worker does not have"),
        ({"versions": {"fetch": "2"}}, "the task requires fetch 2, which this worker does not have"),
    ],
)
def test_refusal_names_unmet_requirement(requires: dict[str, Any], message: str) -> None:
    refusal = check_requirements(requiring(**requires), FakeFacts())
    assert refusal is not None
    assert refusal.message == message


def test_profile_and_session_must_belong_to_worker() -> None:
    both = requiring(profile="osaka", session="s")
    own, other = Context(worker=1, used_at=0.0), Context(worker=2, used_at=0.0)

    def code(requirements: Requirements, **state: Context) -> RefusalCode | None:
        refusal = check_contexts(requirements, Contexts(**state), 1, now=100.0)
        return None if refusal is None else refusal.code

    assert code(both) is None
    assert code(both, profile=own, session=own) is None
    assert code(both, profile=other, session=other) is RefusalCode.PROFILE
    assert code(both, profile=own, session=other) is RefusalCode.SESSION_ELSEWHERE
    assert code(requiring(profile="osaka"), profile=own, session=other) is None
    assert code(requiring(session="s"), profile=other, session=own) is None
    assert [item.has_context for item in (requiring(), requiring(profile="osaka"), requiring(session="s"))] == [
        False,
        True,
        True,
    ]


def test_refusal_names_profile_or_session() -> None:
    other = Context(worker=2, used_at=0.0)
    contexts = Contexts(profile=other, session=other)
    for requirements, name in ((requiring(profile="osaka"), "profile osaka"), (requiring(session="s9"), "session s9")):
        refusal = check_contexts(requirements, contexts, 1, now=1.0)
        assert refusal is not None
        assert name in refusal.message


def test_worker_is_passed_over_only_if_another_is_available() -> None:
    lost = attrs.evolve(requiring(), passed_over=frozenset({7}))
    refusal = check_passed_over(lost, 7, has_other_worker=True)
    assert refusal is not None
    assert (refusal.code, refusal.retry_after_s) == (RefusalCode.PASSED_OVER, PASSED_OVER_S)
    assert refusal.message == "this worker already tried the task; other workers are preferred for up to 10 min"
    assert check_passed_over(lost, 7, has_other_worker=False) is None
    assert check_passed_over(lost, 8, has_other_worker=True) is None


def test_worker_holds_at_most_one_suspect_task() -> None:
    suspect = attrs.evolve(requiring(), suspect=True)
    refusal = check_suspect(suspect, holds_suspect=True)
    assert refusal is not None
    assert refusal.code is RefusalCode.SUSPECT_HELD
    assert "one at a time to identify the cause" in refusal.message
    assert check_suspect(suspect, holds_suspect=False) is None
    assert check_suspect(requiring(), holds_suspect=True) is None


def test_rules_are_checked_in_order() -> None:
    empty = attrs.evolve(BUCKET, tokens=0.0)
    lost = attrs.evolve(requiring(region="eu"), passed_over=frozenset({1}), suspect=True)
    suspect = attrs.evolve(requiring(), suspect=True)
    pause = Pause(scope=Scope.JOB, name="a-job", who="olga", why="a test", since=0.0)
    quarantine = start_quarantine(CLEAN, for_s=60.0, by="olga", why="a test", now=0.0)

    def code(requirements: Requirements, facts: FakeFacts, bucket: Bucket = empty, **state: Any) -> Any:
        rules = OperatorRules(**{name: state.pop(name) for name in ("pauses", "approved") if name in state})
        slow = state.pop("slow", False)
        refusal = decide(
            requirements,
            "site.test",
            bucket,
            Candidate(number=1, facts=facts, **{"holds_suspect": True, **state}),
            rules=rules,
            job="a-job",
            has_other_worker=True,
            slow=slow,
            now=0.0,
        )
        return None if refusal is None else refusal.code

    assert code(lost, FakeFacts(), pauses=pauses_of([pause])) is RefusalCode.PAUSED
    assert code(lost, FakeFacts()) is RefusalCode.REQUIRES_UNMET
    europe = FakeFacts(region="eu")
    assert code(lost, europe, approved={"fetch": {"2"}}, record=quarantine) is RefusalCode.VERSION_NOT_APPROVED
    flag = Flag(until=60.0, why="a test")
    requeued = attrs.evolve(lost, from_quarantine=True)
    assert code(lost, europe, held=16, budget=16, troubled=100) is RefusalCode.CLAIM_BUDGET
    assert code(lost, europe, troubled=100, flag=flag) is RefusalCode.QUARANTINED
    assert code(lost, europe, flag=flag, record=quarantine) is RefusalCode.EGRESS_FLAGGED
    assert code(lost, europe, record=quarantine, crowded=True) is RefusalCode.QUARANTINED
    assert code(requeued, europe, crowded=True, proven=False) is RefusalCode.PREFIX_TAKEN
    assert code(requeued, europe, proven=False) is RefusalCode.NEWCOMER
    assert code(lost, europe) is RefusalCode.PASSED_OVER
    assert code(suspect, FakeFacts(), slow=True, slow_held=4, others=True) is RefusalCode.SUSPECT_HELD
    assert code(requiring(), FakeFacts(), slow=True, slow_held=4, others=True) is RefusalCode.HOST_SLOW
    assert code(requiring(), FakeFacts()) is RefusalCode.HOST_PACED
    assert code(requiring(), FakeFacts(), attrs.evolve(BUCKET, paused=True)) is RefusalCode.PAUSED
    assert code(requiring(), FakeFacts(), BUCKET) is None


NOW = 12 * 3_600.0  #: noon, UTC
QUARANTINE = start_quarantine(CLEAN, for_s=60.0, by="olga", why="a test", now=NOW)
COOLING_OFF = HostRecord(held_until=NOW + 60.0, held_why="blocked", reports=(NOW,))
EMPTY = attrs.evolve(BUCKET, tokens=0.0, refilled_at=NOW)
ELSEWHERE = Contexts(session=Context(worker=2, used_at=NOW))


def pause(scope: Scope, name: str) -> Pause:
    return Pause(scope=scope, name=name, who="olga", why="a test", since=0.0)


@pytest.mark.parametrize(
    ("requirements", "state", "message"),
    [
        (
            {},
            {"rules": OperatorRules(pauses=pauses_of([pause(Scope.HOST, "site.test")]))},
            "host site.test was paused by olga",
        ),
        ({}, {"rules": OperatorRules(pauses=pauses_of([pause(Scope.JOB, "a-job")]))}, "job a-job was paused by olga"),
        (
            {},
            {"rules": OperatorRules(pauses=pauses_of([pause(Scope.HOST, "other.test"), pause(Scope.JOB, "other")]))},
            None,
        ),
        (
            {},
            {"rules": OperatorRules(approved={"worker": {"2.0"}})},
            "worker 1.0 is not approved; approved versions: 2.0",
        ),
        ({}, {"rules": OperatorRules(approved={"fetch": {"2"}})}, "fetch (unknown version) is not approved"),
        ({}, {"rules": OperatorRules(hours=dict([parse_hours("eu=UTC,13:00-14:00")]))}, "it is 12:00 in eu"),
        ({}, {"rules": OperatorRules(hours=dict([parse_hours("eu=UTC,11:00-14:00")]))}, None),
        ({"session": "s"}, {"contexts": ELSEWHERE}, "session s is bound to another worker"),
        ({"session": "s"}, {"contexts": Contexts(session=Context(worker=1, used_at=NOW))}, None),
        ({"session": "s"}, {}, None),
        ({"session": "s"}, {"contexts": Contexts(session=Context(worker=2, used_at=NOW - 3_600.0))}, None),
        ({}, {"held": 4, "budget": 4}, "this worker holds 4 tasks and its limit is 4"),
        ({}, {"held": 3, "budget": 4}, None),
        ({}, {"troubled": 100}, "100 sites are blocking this worker"),
        (
            {},
            {"flag": Flag(until=NOW + 60.0, why="a test")},
            "192.0.2.0/24 is excluded from site.test for another 60 s",
        ),
        ({}, {"flag": Flag(until=NOW, why="a test")}, None),
        ({}, {"record": QUARANTINE}, "this worker is quarantined on site.test by olga for another 60 s: a test"),
        ({}, {"record": COOLING_OFF}, "requests to site.test resume in 60 s (blocked)"),
        ({}, {"crowded": True}, "site.test is limited to one worker per network, and another worker in 192.0.2.0/24"),
        ({"from_quarantine": True}, {"proven": False}, "this worker has no accepted results yet"),
        ({"from_quarantine": True}, {}, None),
        (
            {"from_quarantine": True},
            {"record": attrs.evolve(COOLING_OFF, held_until=None), "has_cleaner_worker": True},
            "with a clean record",
        ),
        ({"from_quarantine": True}, {"record": attrs.evolve(COOLING_OFF, held_until=None)}, None),
        ({"from_quarantine": True}, {"record": HostRecord(reports=(NOW - 1_800.0,)), "has_cleaner_worker": True}, None),
        ({}, {"proven": False, "record": attrs.evolve(COOLING_OFF, held_until=None), "has_cleaner_worker": True}, None),
        ({"passed_over": frozenset({1})}, {"has_other_worker": True}, "this worker already tried the task"),
        ({"passed_over": frozenset({1})}, {}, None),
        ({"passed_over": frozenset({1}), "from_quarantine": True}, {}, "this worker already tried the task"),
        ({"passed_over": frozenset({2})}, {"has_other_worker": True}, None),
        ({"suspect": True}, {"holds_suspect": True}, "this worker already holds such a task"),
        ({"suspect": True}, {}, None),
        (
            {},
            {"slow": True, "slow_held": 4, "others": True},
            "site.test takes more than 3 s per task; this worker limits slow sites to 4 of its 8 slots",
        ),
        ({}, {"slow": True, "slow_held": 3, "others": True}, None),
        ({}, {"slow": True, "slow_held": 4}, None),
        ({}, {"slow_held": 4, "others": True}, None),
        ({}, {"swarm": EMPTY}, "the swarm is limited to 1 requests per second; next request in 1.0 s"),
        ({}, {"swarm": BUCKET}, None),
        ({}, {"bucket": EMPTY}, "site.test is limited to 1 request per second; next request in 1.0 s"),
        ({}, {}, None),
    ],
)
def test_decide_applies_each_rule(requirements: dict[str, Any], state: dict[str, Any], message: str | None) -> None:
    requires = Requires(session=requirements.get("session"))
    flags = {name: value for name, value in requirements.items() if name != "session"}
    facts = FakeFacts(region="eu", prefix="192.0.2.0/24", versions={"worker": "1.0"})
    decide_options = ("rules", "contexts", "has_other_worker", "has_cleaner_worker", "slow", "swarm", "bucket")
    candidate = Candidate(number=1, facts=facts, **{name: state[name] for name in state if name not in decide_options})
    refusal = decide(
        Requirements(tier="bulk", kind="fetch", requires=requires, **flags),
        "site.test",
        state.get("bucket", BUCKET),
        candidate,
        rules=state.get("rules", OperatorRules()),
        job="a-job",
        has_other_worker=state.get("has_other_worker", False),
        now=NOW,
        **{name: state[name] for name in ("contexts", "has_cleaner_worker", "slow", "swarm") if name in state},
    )
    assert (None if refusal is None else message is not None and message in refusal.message) == (
        None if message is None else True
    )


def test_default_candidate_is_eligible() -> None:
    candidate = Candidate(number=1, facts=FakeFacts(), budget=1)
    assert (candidate.held, candidate.troubled, candidate.proven) == (0, 0, True)
    assert (candidate.slow_held, candidate.others) == (0, False)
    flags = (
        candidate.crowded,
        candidate.holds_suspect,
        requiring().suspect,
        requiring().from_quarantine,
        requiring().parked,
    )
    assert not any(flags)
    assert (
        decide(
            requiring(), "site.test", BUCKET, candidate, rules=OperatorRules(), job=None, has_other_worker=True, now=0.0
        )
        is None
    )


def test_slow_host_limit_is_skipped_if_slots_are_unknown() -> None:
    candidate = Candidate(number=1, facts=WorkerFacts(kinds=frozenset({"fetch"})), slow_held=4, others=True)
    rules = {"rules": OperatorRules(), "job": None, "has_other_worker": True, "now": 0.0}
    assert decide(requiring(), "site.test", BUCKET, candidate, slow=True, **rules) is None


def test_same_session_name_differs_between_requesters() -> None:
    requires = Requires(session="shop")
    ann, bob = (Requirements(tier="bulk", kind="fetch", requires=requires, owner=owner) for owner in ("ann", "bob"))
    assert ann.session is not None
    assert ann.session != bob.session
