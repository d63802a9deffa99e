"""Replay of a published worker fleet trace against the real ledger, with a simulated clock.

Outcomes, fences and counts must match ``vectors/fleet.json``. The published ablation, with a unique key per delivery
and no duplicate check, applied a side effect twice. No setting or key may cause that here.
"""

from __future__ import annotations

import json
import shutil
import tempfile
from collections import Counter
from pathlib import Path
from typing import Any, Final

import attrs
import pytest
from hypothesis import HealthCheck, Phase, given, settings
from hypothesis import strategies as st

from harness.ledger import START, World, check_consistency, new_task
from rendezvous.ledger.models.admin_ops import FailByHand, Quarantine, RevokeLeases
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import LeaseRef
from rendezvous.ledger.policy.eligibility import WorkerFacts
from rendezvous.ledger.policy.retry import RetryRules
from rendezvous.ledger.settings import LedgerSettings
from swarm.ipfs.cid import raw_cid
from swarm.model import Refusal, RefusalCode, Status, Transition
from swarm.wire import Requires

RUN: Final = json.loads((Path(__file__).parents[2] / "vectors" / "fleet.json").read_text())
HOST: Final = "target.test"
#: The trace assumes no backoff and no rate limit, and that its failure reason is retryable.
PUBLISHED: Final = LedgerSettings(
    host_rate_per_s=0,
    newcomer_budget=0,
    first_lease_s=RUN["lease_ttl_s"],
    retry=RetryRules(backoff_s=0.0, extra_retryable=frozenset({"selector-removed"})),
)
REQUEUED: Final = {Status.PENDING: "requeued", Status.WAITING: "requeued", Status.FAILED: "dead"}


class Replay:
    """A replay of the trace that collects the published counts.

    Args:
        world: an empty ledger.
        key_per_delivery: give each delivery of a result a unique key and content.
        as_published: assert that each step has the published outcome.
    """

    def __init__(self, world: World, *, key_per_delivery: bool = False, as_published: bool = True) -> None:
        self.world = world
        self.key_per_delivery = key_per_delivery
        self.as_published = as_published
        self.counts: Counter[str] = Counter()
        self.deliveries = 0
        self.tasks: dict[str, str] = {}
        for step in RUN["steps"]:
            name = step.get("task")
            if name is not None and name not in self.tasks:
                requires = Requires(profile=step.get("requires_profile"))
                key = f"{name}-{len(self.tasks)}" if key_per_delivery else name
                task = new_task(host=HOST, requires=requires, max_attempts=RUN["max_attempts"], dedupe_key=key)
                self.tasks[name] = world.submit(task)[0]

    def run(self) -> None:
        for step in RUN["steps"]:
            self.world.now = START + step["at_s"]
            before = len(self.world.events)
            actual = getattr(self, step["do"])(step)
            expected = {name: value for name, value in step["expect"].items() if name != "door"}
            if self.as_published:
                assert actual == expected, step
            self.counts["side_effects"] += sum(
                event.move is Transition.COMPLETE for event in self.world.events[before:]
            )

    def published(self) -> dict[str, Any]:
        """Return the counts in the published format. The ratio is side effects per job."""
        done = {event.task for event in self.world.events if event.move is Transition.COMPLETE}
        ratio = self.counts["side_effects"] / max(1, len(done))
        return {**self.counts, "distinct_jobs": len(done), "over_apply_ratio": ratio}

    def worker(self, name: str) -> WorkerRef:
        return WorkerRef(f"0x{name:0>40}", name)

    def facts(self, name: str) -> WorkerFacts:
        profile = RUN["workers"][name]["profile"]
        return WorkerFacts(kinds=frozenset({"noop"}), labels=frozenset({f"profile:{profile}"}))

    # Steps

    def claim(self, step: Any) -> dict[str, Any]:
        task, name = self.tasks[step["task"]], step["worker"]
        result = self.world.poll(self.worker(name), facts=self.facts(name), offers=(task,), explain=True, partial=True)
        if result.granted:
            self.counts["grants"] += 1
            assert result.granted[0].lease_s == RUN["lease_ttl_s"] or not self.as_published
            return {"fence": result.granted[0].fence}
        code = result.refused[task].code
        self.counts["grants_refused_quarantine" if code is RefusalCode.QUARANTINED else f"grants_refused_{code}"] += 1
        return {"refused": code.value}

    def take_back(self, step: Any) -> dict[str, Any]:
        held = self.world.task(self.tasks[step["task"]])
        (result,) = self.world.apply(RevokeLeases(tasks=(held.id,), who="operator"))
        assert result.outcome is Status.PENDING
        self.counts["reaped"] += 1
        return {"held_by": held.instance}

    def complete(self, step: Any) -> dict[str, Any]:
        self.counts["commits"] += 1
        self.deliveries += 1
        content = f"{step['key']}#{self.deliveries}" if self.key_per_delivery else step["key"]
        lease = LeaseRef(self.tasks[step["task"]], step["fence"])
        before = len(self.world.events)
        outcome = self.world.complete(self.worker(step["worker"]), lease, cid=raw_cid(content.encode()))
        if isinstance(outcome, Refusal):
            return self._rejected(outcome)
        assert outcome is Status.COMPLETED
        if len(self.world.events) == before:
            self.counts["suppressed_dedupe"] += 1
            return {"outcome": "duplicate"}
        self.counts["accepted"] += 1
        return {"outcome": "committed"}

    def _rejected(self, refusal: Refusal) -> dict[str, Any]:
        if refusal.code is RefusalCode.INVALID_ASSIGNEE:
            assert refusal.details is not None
            self.counts["rejected_fenced"] += 1
            return {"outcome": "rejected", "reason": refusal.details["reason"]}
        self.counts["rejected_expired"] += refusal.code is RefusalCode.LEASE_EXPIRED
        return {"outcome": "rejected", "reason": refusal.code.value}

    def quarantine(self, step: Any) -> dict[str, Any]:
        self.counts["quarantines"] += 1
        op = Quarantine(
            worker=self.worker(step["worker"]), host=HOST, for_s=1_800.0, who="operator", why="as published"
        )
        requeued = self.world.apply(op)
        self.counts["requeued"] += len(requeued)
        names = {task: name for name, task in self.tasks.items()}
        return {"requeued": [names[task] for task in requeued]}

    def fail(self, step: Any) -> dict[str, Any]:
        op = FailByHand(tasks=(self.tasks[step["task"]],), who=step["by"], reason=step["reason"])
        (result,) = self.world.apply(op)
        if isinstance(result.outcome, Refusal):
            return {"refused": result.outcome.code.value}
        outcome = REQUEUED[result.outcome]
        if outcome == "requeued":
            self.counts["requeued"] += 1
            return {"outcome": outcome}
        return {"outcome": outcome, "reason": self.world.task(result.task).reason}


def test_replay_matches_published_trace(tmp_path: Path) -> None:
    world = World(tmp_path / "ledger.sqlite", PUBLISHED)
    replay = Replay(world)
    replay.run()
    assert replay.published() == RUN["counts"]
    assert replay.published()["over_apply_ratio"] == 1.0
    assert world.value("SELECT count(*) FROM events WHERE move = 'completed'") == RUN["counts"]["side_effects"]
    check_consistency(world)
    world.close()


def test_non_retryable_reason_fails_task_at_once(tmp_path: Path) -> None:
    world = World(tmp_path / "ledger.sqlite")
    task = world.submit_one()
    (result,) = world.apply(FailByHand(tasks=(task,), who="operator", reason="selector-removed"))
    view = world.task(task)
    assert (result.outcome, view.attempts, view.reason) == (Status.FAILED, 1, "selector-removed")
    world.close()


def test_fence_prevents_duplicate_effect_in_ablation(tmp_path: Path) -> None:
    world = World(tmp_path / "ledger.sqlite", PUBLISHED)
    replay = Replay(world, key_per_delivery=True, as_published=False)
    replay.run()
    counts = replay.published()
    for count in ("commits", "grants"):
        assert counts[count] == RUN["ablation"]["counts"][count]
    assert counts.get("suppressed_dedupe", 0) == RUN["ablation"]["counts"]["suppressed_dedupe"]
    assert (counts["accepted"], counts["side_effects"], counts["over_apply_ratio"]) == (1, 1, 1.0)
    history = [event.move for event in world.reader.history(replay.tasks["j-101"])]
    assert history.count("completed") == 1
    world.close()


def values_like(value: Any) -> st.SearchStrategy[Any]:
    """Return a strategy for settings of the same type as ``value``."""
    if isinstance(value, bool):
        return st.booleans()
    if isinstance(value, int | float):
        return st.sampled_from((0.0, 1.0, 1e9))
    if isinstance(value, frozenset):
        return st.sampled_from((frozenset(), frozenset({"selector-removed"}), frozenset({"timeout"})))
    return st.just(value)


def any_of(section: type[Any], published: Any) -> st.SearchStrategy[Any]:
    """Return a strategy for a whole settings section."""
    fields = {field.name: getattr(published, field.name) for field in attrs.fields(section)}
    strategies = {
        name: any_of(RetryRules, value) if isinstance(value, RetryRules) else values_like(value)
        for name, value in fields.items()
    }
    return st.builds(section, **strategies)


@pytest.fixture(scope="module")
def template(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """An empty ledger, to be copied."""
    path = tmp_path_factory.mktemp("template") / "ledger.sqlite"
    World(path).close()
    return path


@pytest.mark.slow
@settings(max_examples=30, deadline=None, phases=[Phase.generate], suppress_health_check=[HealthCheck.too_slow])
@given(section=any_of(LedgerSettings, PUBLISHED), key_per_delivery=st.booleans())
def test_no_setting_and_no_key_applies_an_effect_twice(
    template: Path, section: LedgerSettings, key_per_delivery: bool
) -> None:
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory) / "ledger.sqlite"
        shutil.copy(template, path)
        world = World(path, section)
        Replay(world, key_per_delivery=key_per_delivery, as_published=False).run()
        effects = Counter(event.task for event in world.events if event.move is Transition.COMPLETE)
        assert set(effects.values()) <= {1}
        check_consistency(world)
        world.close()
