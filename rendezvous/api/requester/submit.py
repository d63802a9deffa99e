"""``POST /v1/tasks``: check a submission and hand it to the ledger in one operation.

What is checked here needs no ledger: sizes, URLs (canonical, of one host), dedupe keys. Who has a task already is the
ledger's answer. A kind that no live worker runs is a warning, not a refusal: the worker may come. So is a tier that the
operator hasn't named: it has a share, too.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Iterable, Sequence
from itertools import islice
from typing import Any, Final

import msgspec
import orjson
from uuid_utils import uuid7

from rendezvous.api.dispatch.links import check_start
from rendezvous.api.http.request import Call, Posted, Query
from rendezvous.api.operator.workers import note_workers_elsewhere
from rendezvous.api.requester.since import Review, comparing
from rendezvous.api.resources import Door
from rendezvous.ledger.jobs import crawl
from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.models.ops import PreparedTask, Submit, SubmitResult
from rendezvous.policy.retry import RetryRules, check_dedupe_ttl, longest_hold_s, retry_horizon_s
from swarm.content.login import ANONYMOUS, has_credentials
from swarm.errors import MalformedInput
from swarm.eth.vouchers import MAX_WEI
from swarm.model import JobId, Refusal, RefusalCode, Role, Settle
from swarm.urls.canonical import canonical
from swarm.web.own_request import check_options
from swarm.wire import (
    DEFAULT_TIER,
    MAX_META_BYTES,
    MAX_REQUIRED_LABELS,
    MAX_TASK_BYTES,
    REQUEST,
    REQUESTS,
    NewTask,
    Submission,
    Submitted,
    SubmittedTask,
    encode,
)

MAX_IDEMPOTENCY_KEY: Final = 128
IDEMPOTENCY_KEY: Final = Query(
    name="Idempotency-Key",
    help="Up to 128 visible ASCII characters; the same key with the same body submits once.",
    max_characters=MAX_IDEMPOTENCY_KEY,
    format="visible-ascii",
)
#: How long the default dedupe key is kept after its task ended, unless retries could take longer: a week, seconds.
DEDUPE_TTL_S: Final = 604_800.0
_RULES: Final = RetryRules()
#: A task takes about 30 µs to check: after so many, others are let in.
TASKS_A_SLICE: Final = 100
#: Warnings of one answer; a job of a thousand unknown kinds needs no thousand sentences.
MAX_WARNINGS: Final = 20


async def submit(door: Door, call: Posted[Submission], *, key: str | Refusal | None = None) -> Submitted | Refusal:
    """Submit up to 1,000 tasks or 4 MiB of one job; per task created, or duplicate of which.

    ``key`` stands for the header ``Idempotency-Key``.
    """
    submission = call.body
    key = key or idempotency_key(call)
    if isinstance(key, Refusal):
        return key
    if submission.budget_wei is not None and submission.job is not None:
        return Refusal(RefusalCode.BAD_REQUEST, "a job's budget is set when it is made: leave budget_wei out")
    if submission.settle is not None and submission.job is not None:
        return Refusal(RefusalCode.BAD_REQUEST, "how a job is settled is fixed when it is made: leave settle out")
    if submission.crawl is not None and submission.job is not None:
        return Refusal(RefusalCode.BAD_REQUEST, "a job becomes a crawl when it is made: leave crawl out")
    if submission.acceptance is not None and submission.job is not None:
        return Refusal(RefusalCode.BAD_REQUEST, "how results are accepted is fixed with the job: leave acceptance out")
    paid = door.site.charter.ethereum is not None
    charged = paid and call.who.role is Role.REQUESTER
    marked = mark_request(submission, key=call.request.headers.get("Authorization", ""))
    if isinstance(marked, Refusal):
        return marked
    submission, request = marked
    op = await checked(
        submission, owner=call.who.owner, charged=charged, paid=paid, ledger=door.ledger, review=door.fields.review
    )
    if isinstance(op, Refusal):
        return op
    digest = hashlib.sha256(call.raw).digest()
    answer: SubmitResult | Refusal = await door.ledger.call(
        msgspec.structs.replace(op, request=request, idempotency_key=key, body_digest=digest)
    )
    if isinstance(answer, Refusal):
        return answer
    return Submitted(
        job=answer.job,
        tasks=tuple(
            SubmittedTask(id=task, status="created" if created else "duplicate") for task, created in answer.tasks
        ),
        warnings=await _warned(door, submission.tasks),
    )


def idempotency_key(call: Call) -> str | Refusal | None:
    """The key by which a repeated call is known; None where there is none."""
    key = call.request.headers.get("Idempotency-Key")
    if key is not None and not (0 < len(key) <= MAX_IDEMPOTENCY_KEY and key.isascii() and key.isprintable()):
        return Refusal(RefusalCode.BAD_REQUEST, "Idempotency-Key is 1 to 128 visible ASCII characters")
    return key


async def checked(
    submission: Submission, *, owner: str, charged: bool, paid: bool, ledger: Ledger, review: Review | None = None
) -> Submit | Refusal:
    """What the ledger is asked for a submission, without what its requests carry; or why it isn't taken.

    Args:
        submission: as ``mark_request`` gives it.
        owner: whose the tasks are.
        charged: whether rewards are charged to the owner's allowance.
        paid: whether there is a contract to pay rewards from.
        ledger: knows the crawl that a new one is compared with.
        review: checks that this crawl was a good run.
    """
    job: JobId = submission.job or str(uuid7())
    prepared: list[PreparedTask] = []
    for number, task in enumerate(submission.tasks):
        ready = prepare(task, job=job)
        if isinstance(ready, Refusal):
            return Refusal(ready.code, f"tasks[{number}]: {ready.message}", details=ready.details)
        unpayable = check_reward(ready, paid=paid)
        if unpayable is not None:
            return Refusal(unpayable.code, f"tasks[{number}]: {unpayable.message}")
        prepared.append(ready)
        if number % TASKS_A_SLICE == TASKS_A_SLICE - 1:
            await asyncio.sleep(0)
    rules, tasks = submission.crawl, tuple(prepared)
    nowhere = None if rules is None else check_start(rules)
    if nowhere is not None:
        return nowhere
    if rules is not None and rules.since is not None:
        compared = await comparing(rules, tasks, owner=owner, ledger=ledger, review=review)
        if isinstance(compared, Refusal):
            return compared
        rules, tasks = compared
    return Submit(
        owner=owner,
        job=job,
        job_named=submission.job is not None,
        name=submission.name,
        tasks=tasks,
        charged=charged,
        budget_wei=int(submission.budget_wei) if paid and submission.budget_wei is not None else None,
        settle=submission.settle or Settle.TASK,
        crawl=rules,
        on_drop=submission.on_drop,
        acceptance=submission.acceptance,
    )


def mark_request(submission: Submission, *, key: str) -> tuple[Submission, tuple[str, str] | None] | Refusal:
    """The submission with a digest of what its requests carry in each ``spec``, instead of that; and both.

    Only who has the requester's key could find out by the digest whether a guess at a secret is right.
    """
    if submission.request is None:
        return submission, None
    try:
        check_options(submission.request)
    except MalformedInput as fault:
        return Refusal(RefusalCode.BAD_REQUEST, f"request: {fault}")
    if any(len(task.requires.labels) == MAX_REQUIRED_LABELS for task in submission.tasks):
        most = MAX_REQUIRED_LABELS - 1
        return Refusal(RefusalCode.BAD_REQUEST, f"request: tasks that have one ask for {most} labels at most")
    options = encode(submission.request)
    digest = hashlib.blake2b(options, digest_size=16, key=hashlib.sha256(key.encode()).digest()).hexdigest()
    if not has_credentials(submission.request):
        digest += ANONYMOUS
    tasks = tuple(
        msgspec.structs.replace(
            task,
            spec={**task.spec, REQUEST: digest},
            requires=msgspec.structs.replace(task.requires, labels=(*task.requires.labels, REQUESTS)),
        )
        for task in submission.tasks
    )
    return msgspec.structs.replace(submission, tasks=tasks, request=None), (digest, options.decode())


def check_reward(task: PreparedTask, *, paid: bool) -> Refusal | None:
    """Refuse a reward that this swarm can't pay."""
    if task.reward_wei and not paid:
        return Refusal(
            RefusalCode.UNPAID_SWARM,
            "this swarm has no contract, so nobody can be paid: submit without rewards",
        )
    if task.reward_wei > MAX_WEI:
        return Refusal(RefusalCode.BAD_REQUEST, f"a reward is at most {MAX_WEI} wei")
    return None


def prepare(task: NewTask, *, job: JobId) -> PreparedTask | Refusal:
    """Check one task of a submission and bring it into the form that the ledger stores."""
    size_bytes = len(encode(task))
    if size_bytes > MAX_TASK_BYTES:
        return Refusal(RefusalCode.BODY_TOO_LARGE, f"{size_bytes} bytes where a task has at most {MAX_TASK_BYTES}")
    meta_bytes = len(encode(task.meta))
    if meta_bytes > MAX_META_BYTES:
        return Refusal(RefusalCode.BODY_TOO_LARGE, f"meta has {meta_bytes} bytes where it may have {MAX_META_BYTES}")
    try:
        urls = tuple(canonical(url) for url in task.urls)
    except MalformedInput as fault:
        return Refusal(RefusalCode.BAD_URL, str(fault))
    hosts = sorted({url.split("/", 3)[2] for url in urls})  # ``host_of``, of what is canonical already
    if len(hosts) > 1:
        return Refusal(
            RefusalCode.URLS_OF_MANY_HOSTS,
            f"a task's URLs are of one host, these are of {len(hosts)}: {', '.join(hosts[:5])}; make a task of each",
        )
    try:
        dedupe_key, dedupe_ttl_s = _default_dedupe(task, urls, job)
    except orjson.JSONEncodeError as fault:
        return Refusal(RefusalCode.BAD_REQUEST, f"spec or meta can't be stored: {fault}; nest it less deeply")
    if task.kind == crawl.KIND and len(urls) == 1:  # the address alone, as its links are known by
        dedupe_key = crawl.key_of(job, urls[0])
    if task.dedupe is not None:
        too_short = check_kept_for(task.dedupe.ttl_s, task)
        if too_short is not None:
            return too_short
        dedupe_key, dedupe_ttl_s = f"key:{task.dedupe.key}", task.dedupe.ttl_s
    return PreparedTask(
        id=str(uuid7()),
        kind=task.kind,
        urls=urls,
        host=hosts[0],
        spec=_own_spec(task),
        meta=task.meta,
        priority=task.priority,
        tier=task.tier,
        requires=task.requires,
        reward_wei=int(task.reward_wei),
        max_attempts=task.max_attempts,
        max_run_s=task.max_run_s,
        not_before_s=task.not_before_s,
        expires_in_s=task.expires_in_s,
        dedupe_key=dedupe_key,
        dedupe_ttl_s=dedupe_ttl_s,
    )


def _own_spec(task: NewTask) -> dict[str, Any]:
    """What a requester may say of a task: not which crawl a page is compared with, for that may be another's."""
    if task.kind != crawl.KIND:
        return task.spec
    return {name: value for name, value in task.spec.items() if name not in (crawl.SINCE, crawl.MODIFIED)}


def check_kept_for(ttl_s: float, task: NewTask) -> Refusal | None:
    """Refuse to remember a task's dedupe key for less than its attempts may take, seconds."""
    return check_dedupe_ttl(ttl_s, max_attempts=task.max_attempts, max_run_s=task.max_run_s, rules=_RULES)


def _default_dedupe(task: NewTask, urls: tuple[str, ...], job: JobId) -> tuple[str, float]:
    """Within its job, a task is the same if it does the same: kind, canonical URLs, spec."""
    orjson.dumps([task.meta])  # nested so that it still fits a manifest, where it is one level down
    effect: list[Any] = [task.kind, urls, task.spec]
    digest = hashlib.sha256(orjson.dumps(effect, option=orjson.OPT_SORT_KEYS)).hexdigest()
    horizon_s = retry_horizon_s(max_attempts=task.max_attempts, max_run_s=task.max_run_s, rules=_RULES)
    return f"job:{job}:{digest[:32]}", max(DEDUPE_TTL_S, horizon_s + longest_hold_s(task.max_run_s) + 1.0)


async def _warned(door: Door, tasks: Sequence[NewTask]) -> tuple[str, ...]:
    """What should be known of tasks that were taken."""
    unfit = [*_unfit(door, tasks)]
    if unfit and await note_workers_elsewhere(door):
        unfit = [*_unfit(door, tasks)]
    return tuple(islice(dict.fromkeys([*_unknown_tiers(door, tasks), *unfit]), MAX_WARNINGS))


def _unknown_tiers(door: Door, tasks: Sequence[NewTask]) -> Iterable[str]:
    there_are = ", ".join(sorted(door.tiers))
    for tier in dict.fromkeys(task.tier for task in tasks):
        if tier not in door.tiers and tier != DEFAULT_TIER:  # which most name without knowing
            yield f"there is no tier {tier}, so its tasks have the smallest share; the tiers are {there_are}"


def _unfit(door: Door, tasks: Sequence[NewTask]) -> Iterable[str]:
    kinds = door.fleet.kinds()
    for kind, requires in {(task.kind, encode(task.requires)): (task.kind, task.requires) for task in tasks}.values():
        if kind not in kinds:
            yield f"no live worker runs tasks of the kind {kind}; they wait for one"
        elif not door.fleet.anyone_fits(kind, requires):
            asked = encode(requires).decode()
            yield f"no live worker has what a task of the kind {kind} requires ({asked}); it waits for one"
