"""``POST /v1/tasks``: validation of a submission, which is then stored in one ledger operation.

Sizes, URLs and dedupe keys are checked here; the ledger detects duplicates. A task kind that no live worker supports
only causes a warning, because such a worker may join later. So does an unknown tier, which still gets a share of the
swarm.
"""

from __future__ import annotations

import asyncio
import hashlib
import hmac
from collections.abc import Iterable, Sequence
from itertools import islice
from typing import Any, Final

import attrs
import msgspec
import orjson
from uuid_utils import uuid7

from rendezvous.api.families.steps import Families
from rendezvous.api.http.request import Call, Posted, Query
from rendezvous.api.operator.workers import sync_remote_workers
from rendezvous.api.resources import ApiServer
from rendezvous.fleet import matching
from rendezvous.ledger.models.ops import PreparedTask, Submit, SubmitResult
from rendezvous.ledger.policy.families import choose_rules
from rendezvous.ledger.policy.retry import RetryRules, check_dedupe_ttl, longest_hold_s, retry_horizon_s
from rendezvous.ledger.reader import LedgerReader
from rendezvous.ledger.tasks.privacy import name_credential
from rendezvous.ledger.tasks.submit import encode_context
from swarm.content.calls import CODE_KIND, read_bundle
from swarm.content.login import ANONYMOUS, has_credentials
from swarm.content.url_keys import find_url_key
from swarm.errors import MalformedInput
from swarm.eth.vouchers import MAX_WEI
from swarm.model import CRAWL_KIND, JobId, Refusal, RefusalCode, Settle
from swarm.wire import (
    DEFAULT_TIER,
    LOGIN_LABEL,
    MAX_META_BYTES,
    MAX_REQUIRED_LABELS,
    MAX_TASK_BYTES,
    REQUEST_DIGEST_KEY,
    REQUESTS_LABEL,
    NewTask,
    RequestOptions,
    Requires,
    Submission,
    Submitted,
    SubmittedTask,
    encode,
)
from swarm.wire.base import CONTINUES_HEADER, ENDS_HEADER
from swarm.wire.tasks import (
    DEFAULT_EXPIRY_S,
    DEFAULT_MAX_PAGES,
    EXCHANGE_KIND,
    MAX_EXPIRY_S,
    MAX_RUN_S,
    lacks_spending_limit,
)

MAX_IDEMPOTENCY_KEY: Final = 128
IDEMPOTENCY_KEY: Final = Query(
    name="Idempotency-Key",
    help="Makes retries safe: repeating a request with the same key and body has no further effect. Up to 128 "
    "printable ASCII characters.",
    max_characters=MAX_IDEMPOTENCY_KEY,
    format="visible-ascii",
)
BATCH_HEADERS: Final = (
    attrs.evolve(
        IDEMPOTENCY_KEY,
        name=CONTINUES_HEADER,
        help="An ID of your choice for a submission that continues in another request. Until it ends, an export of "
        "the job counts as incomplete.",
    ),
    attrs.evolve(IDEMPOTENCY_KEY, name=ENDS_HEADER, help="The same ID, in the submission's last request."),
)
#: A default dedupe key outlives its task by one week, or longer if retries could take longer.
DEDUPE_TTL_S: Final = 604_800.0
_RETRY_RULES: Final = RetryRules()
#: Yield to the event loop after this many tasks. Validation takes about 30 µs per task.
TASKS_PER_SLICE: Final = 100
#: Maximum warnings per response.
MAX_WARNINGS: Final = 20


async def submit(
    server: ApiServer, call: Posted[Submission], *, key: str | Refusal | None = None
) -> Submitted | Refusal:
    """Submit tasks to a new or existing job.

    A request can contain up to 1,000 tasks or 4 MiB. For each task, the response gives either its new ID or the ID of
    the task that it duplicates.
    """
    submission = call.body
    key = key or idempotency_key(call)  # internal callers pass the key instead of the header
    if isinstance(key, Refusal):
        return key
    for name in ("budget_wei", "settle", "crawl", "acceptance"):
        if submission.job is not None and getattr(submission, name) is not None:
            return Refusal(RefusalCode.BAD_REQUEST, f"{name} can only be set when a job is created")
    api_key = call.request.headers.get("Authorization", "")
    marked = mark_request(submission, key=api_key)
    if isinstance(marked, Refusal):
        return marked
    submission, request = marked
    op = await validate_submission(
        submission,
        owner=call.identity.owner,
        paid=server.publisher.is_paid,
        families=server.families,
        key=api_key,
    )
    if isinstance(op, Refusal):
        return op
    # The digest outlives the job. Without the API key, a copy of the ledger could be used to test password guesses.
    sent = (call.body.request, *(task.request for task in call.body.tasks))
    has_login = any(options and options.login for options in sent)
    digest = hmac.digest(api_key.encode(), call.raw, "sha256") if has_login else hashlib.sha256(call.raw).digest()
    op = msgspec.structs.replace(op, request=request, idempotency_key=key, body_digest=digest)
    result = await _submit_batch(server, call, op)
    if isinstance(result, Refusal):
        return result
    return Submitted(
        job=result.job,
        tasks=tuple(
            SubmittedTask(id=task, status="created" if created else "duplicate") for task, created in result.tasks
        ),
        warnings=await _collect_warnings(server, submission, op),
    )


async def _check_bundles(server: ApiServer, op: Submit) -> Refusal | None:
    """Reject calls whose code belongs to another job. No worker could fetch it."""
    bundles = {cid for task in op.tasks if (cid := read_bundle(task.kind, task.spec))}
    if not bundles:
        return None

    def find_misplaced(reader: LedgerReader) -> list[str]:
        if op.job_named and reader.find_job_owner(op.job) != op.owner:  # the ledger reports that
            return []
        return reader.find_misplaced_inputs(op.owner, op.job, bundles)

    if misplaced := await server.ledger.read(find_misplaced, brief=True):
        message = f"the code {misplaced[0]} belongs to another job; create a job, upload the code to it, then submit"
        return Refusal(RefusalCode.BAD_REQUEST, message)
    return None


async def _submit_batch(server: ApiServer, call: Call, op: Submit) -> SubmitResult | Refusal:
    if (refusal := await _check_bundles(server, op)) is not None:
        return refusal
    continues = _read_key(call, CONTINUES_HEADER)
    if isinstance(continues, Refusal):
        return continues
    ends = _read_key(call, ENDS_HEADER)
    if isinstance(ends, Refusal):
        return ends
    return await server.pusher.submit(msgspec.structs.replace(op, continues=continues, ends=ends))


def idempotency_key(call: Call) -> str | Refusal | None:
    """Validate and return the ``Idempotency-Key`` header, if present."""
    return _read_key(call, IDEMPOTENCY_KEY.name)


def _read_key(call: Call, header: str) -> str | Refusal | None:
    key = call.request.headers.get(header)
    if key is not None and not (0 < len(key) <= MAX_IDEMPOTENCY_KEY and key.isascii() and key.isprintable()):
        return Refusal(RefusalCode.BAD_REQUEST, f"{header} must be 1 to 128 printable ASCII characters")
    return key


async def validate_submission(
    submission: Submission,
    *,
    owner: str,
    charged: bool = False,
    paid: bool,
    families: Families,
    is_dry_run: bool = False,
    key: str | None = None,
) -> Submit | Refusal:
    """Validate a submission and build its ledger operation, without the submission's request options.

    Args:
        submission: a submission returned by ``mark_request``.
        owner: the owner of the tasks.
        charged: ignored, like ``Submit.charged``.
        paid: whether the swarm has an escrow contract.
        families: validates what depends on the family of each task.
        is_dry_run: whether the operation will be discarded.
        key: the requester's API key, as for ``mark_request``. Without it, tasks cannot have their own request options.
    """
    job: JobId = submission.job or str(uuid7())
    prepared: list[PreparedTask] = []
    for index, task in enumerate(submission.tasks):
        result = _prepare_with_request(task, families, job=job, key=key)
        if isinstance(result, Refusal):
            return Refusal(result.code, f"tasks[{index}]: {result.message}", details=result.details)
        reward_error = check_reward(result, paid=paid)
        if reward_error is not None:
            return Refusal(reward_error.code, f"tasks[{index}]: {reward_error.message}")
        prepared.append(result)
        if index % TASKS_PER_SLICE == TASKS_PER_SLICE - 1:
            await asyncio.sleep(0)
    if lacks_spending_limit(submission):
        message = f"a paid crawl needs budget_wei, or a crawl.max_pages other than the default of {DEFAULT_MAX_PAGES}"
        return Refusal(RefusalCode.NO_SPENDING_LIMIT, message)
    op = Submit(
        owner=owner,
        job=job,
        job_named=submission.job is not None,
        name=submission.name,
        tasks=tuple(prepared),
        budget_wei=int(submission.budget_wei) if paid and submission.budget_wei is not None else None,
        settle=submission.settle or Settle.TASK,
        crawl=submission.crawl,
        on_drop=submission.on_drop,
        acceptance=submission.acceptance,
        trusted_only=submission.trusted_only,
        trust_all_workers=submission.trust_all_workers,
    )
    return await families.prepare_submission(op, is_dry_run=is_dry_run)


def mark_request(submission: Submission, *, key: str) -> tuple[Submission, tuple[str, str] | None] | Refusal:
    """Replace a submission's request options with their digest in each task's ``spec``.

    The digest is keyed with the requester's API key, so nobody else can use it to test guesses at a secret.

    Returns:
        The new submission, and the digest with the encoded options (None if there are no options).
    """
    if submission.request is None:
        return submission, None
    try:
        stored = _encode_options(submission.request, key)
        tasks = tuple(
            task if task.request else _mark_task(task, submission.request, stored[0]) for task in submission.tasks
        )
    except MalformedInput as exc:
        return Refusal(RefusalCode.BAD_REQUEST, f"request: {exc}")
    return msgspec.structs.replace(submission, tasks=tasks, request=None), stored


def _encode_options(options: RequestOptions, key: str) -> tuple[str, str]:
    """Validate request options, and return their digest and their JSON."""
    from swarm.content.request_options import check_options

    check_options(options)
    encoded = encode(options)
    digest = hashlib.blake2b(encoded, digest_size=16, key=hashlib.sha256(key.encode()).digest()).hexdigest()
    return digest if has_credentials(options) else digest + ANONYMOUS, encoded.decode()


def _mark_task(task: NewTask, options: RequestOptions, digest: str) -> NewTask:
    """Make a task refer to stored request options, and require a worker that supports them."""
    if len(task.requires.labels) == MAX_REQUIRED_LABELS:
        raise MalformedInput(f"tasks with request options can require at most {MAX_REQUIRED_LABELS - 1} labels")
    label = REQUESTS_LABEL if options.login is None else LOGIN_LABEL
    if options.is_exchange != (task.kind == EXCHANGE_KIND):
        raise MalformedInput(f"is_exchange must be set for {EXCHANGE_KIND} tasks, and only for them")
    return msgspec.structs.replace(
        task,
        spec={**task.spec, REQUEST_DIGEST_KEY: digest},
        requires=msgspec.structs.replace(task.requires, labels=(*task.requires.labels, label)),
        request=None,
    )


def _prepare_with_request(task: NewTask, families: Families, *, job: JobId, key: str | None) -> PreparedTask | Refusal:
    """Prepare a task that may have request options of its own."""
    if task.request is None or key is None:
        return prepare(task, families, job=job)
    if task.kind == CRAWL_KIND:
        return Refusal(RefusalCode.BAD_REQUEST, "request: the options of a crawl must be set on the submission")
    try:
        stored = _encode_options(task.request, key)
        prepared = prepare(_mark_task(task, task.request, stored[0]), families, job=job)
    except MalformedInput as exc:
        return Refusal(RefusalCode.BAD_REQUEST, f"request: {exc}")
    return prepared if isinstance(prepared, Refusal) else msgspec.structs.replace(prepared, request=stored)


def check_reward(task: PreparedTask, *, paid: bool) -> Refusal | None:
    """Reject a reward that this swarm cannot pay."""
    if task.reward_wei and not paid:
        return Refusal(
            RefusalCode.UNPAID_SWARM,
            "this swarm has no contract and cannot pay rewards; submit the tasks without a reward",
        )
    if task.reward_wei > MAX_WEI:
        return Refusal(RefusalCode.BAD_REQUEST, f"a reward can be at most {MAX_WEI} wei")
    return None


def prepare(task: NewTask, families: Families, *, job: JobId) -> PreparedTask | Refusal:
    """Validate a task and convert it to the form that the ledger stores."""
    if task.request is not None:
        return Refusal(RefusalCode.BAD_REQUEST, "request: per-task options are only supported by POST /v1/tasks")
    size_bytes = len(encode(task))
    if size_bytes > MAX_TASK_BYTES:
        return Refusal(RefusalCode.BODY_TOO_LARGE, f"the task is {size_bytes} bytes; the limit is {MAX_TASK_BYTES}")
    meta_bytes = len(encode(task.meta))
    if meta_bytes > MAX_META_BYTES:
        return Refusal(RefusalCode.BODY_TOO_LARGE, f"meta is {meta_bytes} bytes; the limit is {MAX_META_BYTES}")
    longest_run_s = choose_rules(task.kind, task.urls).longest_run_s
    if task.max_run_s > longest_run_s:
        return Refusal(RefusalCode.BAD_REQUEST, f"max_run_s can be at most {longest_run_s} for {task.kind} tasks")
    form = families.prepare_task(task, job)
    if isinstance(form, Refusal):
        return form
    try:
        dedupe_key, dedupe_ttl_s = _default_dedupe(task, form.urls, job)
    except orjson.JSONEncodeError as exc:
        return Refusal(RefusalCode.BAD_REQUEST, f"spec or meta cannot be stored: {exc}; reduce its nesting depth")
    dedupe_key = form.dedupe_key or dedupe_key
    former_key = None
    if task.dedupe is not None:
        ttl_error = check_task_dedupe_ttl(task.dedupe.ttl_s, task)
        if ttl_error is not None:
            return ttl_error
        dedupe_key, dedupe_ttl_s = f"key:{task.dedupe.key}", task.dedupe.ttl_s
    elif form.dedupe_key is None and (context := encode_context(task.requires)):
        former_key = dedupe_key
        dedupe_key += context
    return PreparedTask(
        id=str(uuid7()),
        kind=task.kind,
        urls=form.urls,
        host=form.host,
        spec=form.spec,
        meta=task.meta,
        priority=task.priority,
        tier=task.tier,
        requires=task.requires,
        reward_wei=int(task.reward_wei),
        max_attempts=task.max_attempts,
        max_run_s=task.max_run_s,
        not_before_s=task.not_before_s,
        expires_in_s=_choose_expiry_s(task),
        dedupe_key=dedupe_key,
        dedupe_ttl_s=dedupe_ttl_s,
        former_key=former_key,
        url_key=next(filter(None, map(find_url_key, form.urls)), None),
    )


def _choose_expiry_s(task: NewTask) -> float:
    """Return a task's lifetime. Expiry also ends a running task, so the default must allow for long attempts."""
    if task.max_run_s <= MAX_RUN_S or task.expires_in_s != DEFAULT_EXPIRY_S:
        return task.expires_in_s
    return min(MAX_EXPIRY_S, DEFAULT_EXPIRY_S + task.max_attempts * longest_hold_s(task.max_run_s))


def check_task_dedupe_ttl(ttl_s: float, task: NewTask) -> Refusal | None:
    """Reject a dedupe TTL that is shorter than the task's attempts may take."""
    return check_dedupe_ttl(ttl_s, max_attempts=task.max_attempts, max_run_s=task.max_run_s, rules=_RETRY_RULES)


def _default_dedupe(task: NewTask, urls: tuple[str, ...], job: JobId) -> tuple[str, float]:
    """Return the default dedupe key, from the job and the task's kind, URLs and spec, and its TTL."""
    orjson.dumps([task.meta])  # checks the depth limit: a manifest nests meta one level deeper
    identity: list[Any] = [task.kind, urls, task.spec]
    digest = hashlib.sha256(orjson.dumps(identity, option=orjson.OPT_SORT_KEYS)).hexdigest()
    horizon_s = retry_horizon_s(max_attempts=task.max_attempts, max_run_s=task.max_run_s, rules=_RETRY_RULES)
    return f"job:{job}:{digest[:32]}", max(DEDUPE_TTL_S, horizon_s + longest_hold_s(task.max_run_s) + 1.0)


async def _collect_warnings(server: ApiServer, submission: Submission, op: Submit) -> tuple[str, ...]:
    warnings = [*_worker_warnings(server, submission, op)]
    if warnings and await sync_remote_workers(server):
        warnings = [*_worker_warnings(server, submission, op)]
    return tuple(islice(dict.fromkeys([*_tier_warnings(server, submission.tasks), *warnings]), MAX_WARNINGS))


def _tier_warnings(server: ApiServer, tasks: Sequence[NewTask]) -> Iterable[str]:
    available = ", ".join(sorted(server.tiers))
    for tier in dict.fromkeys(task.tier for task in tasks):
        if tier not in server.tiers and tier != DEFAULT_TIER:  # most requesters use the default implicitly
            yield f"unknown tier {tier}, so its tasks get the smallest share; available tiers: {available}"


def _worker_warnings(server: ApiServer, submission: Submission, op: Submit) -> Iterable[str]:
    tasks = submission.tasks
    owner = op.owner
    credential = name_credential(op)
    if (op.trusted_only or credential) and not any(worker.facts.is_trusted for worker in server.fleet.live()):
        yield "no trusted worker is live; the job will wait until one joins"
        if not op.trusted_only:
            yield f"{credential} counts as a credential; if it protects nothing, submit again with --trust-all-workers"
        return
    for kind, requires in {(task.kind, encode(task.requires)): (task.kind, task.requires) for task in tasks}.values():
        if not matching.anyone_fits(server.fleet, kind, requires, owner=owner):
            yield _describe_missing_worker(server, kind, requires, owner)


def _describe_missing_worker(server: ApiServer, kind: str, requires: Requires, owner: str) -> str:
    if matching.anyone_fits(server.fleet, kind, Requires(), owner=owner):
        requirements = encode(requires).decode()
        subject = "a call with sent code" if kind == CODE_KIND else f"a {kind} task"
        return f"no live worker meets the requirements of {subject} ({requirements}); it will wait for one"
    if kind == CODE_KIND:
        return f"no live worker accepts code from {owner}; the calls will wait until one joins with --accept-code"
    return f"no live worker runs {kind} tasks; they will wait until one joins"
