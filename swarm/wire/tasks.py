"""Task submissions, and tasks as workers and requesters see them."""

from __future__ import annotations

from typing import Annotated, Any, Final, Literal

from msgspec import Meta

from swarm.model import PURPOSE_KINDS, Settle
from swarm.wire.base import (
    DEFAULT_TIER,
    MAX_INT,
    MAX_REQUIRED_LABELS,
    MAX_TASKS_PER_SUBMISSION,
    Count,
    Glob,
    KindText,
    Label,
    NameText,
    Request,
    Response,
    Seconds,
    TaskIdText,
    TierText,
    Url,
    WeiText,
)
from swarm.wire.fetching import Cookie, LoginEvidence, RequestOptions
from swarm.wire.payments import PaymentStep


class Requires(Request, frozen=True):
    """Requirements that a worker must meet to run a task. There are none by default."""

    profile: NameText | None = None
    session: NameText | None = None
    region: NameText | None = None
    labels: Annotated[tuple[Label, ...], Meta(max_length=MAX_REQUIRED_LABELS)] = ()
    versions: Annotated[dict[Label, Label], Meta(max_length=16)] = {}
    #: The operator must trust the worker. The root sets this for every task of a ``trusted_only`` job.
    trusted: bool = False


class Dedupe(Request, frozen=True):
    """A task's deduplication key, and how long it stays in effect."""

    key: Annotated[str, Meta(min_length=1, max_length=256)]
    ttl_s: Seconds


#: The host of a task without URLs. No limit or rule for hosts applies to it.
NO_HOST: Final = ""
#: The limits on ``NewTask.max_run_s``, for function calls and for all other tasks.
MAX_CALL_RUN_S: Final = 604_800
MAX_RUN_S: Final = 3600
#: The longest time for which a call with a checkpoint can wait for an absent worker.
MAX_AWAY_S: Final = 604_800
DEFAULT_EXPIRY_S: Final = 604_800.0
MAX_EXPIRY_S: Final = 2_592_000


class NewTask(Request, frozen=True):
    """A task to submit. All its URLs must have the same host. A task without URLs has no host limit."""

    kind: KindText
    urls: Annotated[tuple[Url, ...], Meta(max_length=100)] = ()
    spec: dict[str, Any] = {}
    meta: dict[str, Any] = {}
    priority: Annotated[int, Meta(ge=0, le=9)] = 5
    tier: TierText = DEFAULT_TIER
    requires: Requires = Requires()
    reward_wei: WeiText = "0"
    max_attempts: Annotated[int, Meta(ge=1, le=20)] = 3
    #: Up to seven days for a function call, and one hour for any other task.
    max_run_s: Annotated[float, Meta(gt=0, le=MAX_CALL_RUN_S)] = 300.0
    not_before_s: Annotated[float, Meta(ge=0, le=2_592_000)] = 0.0
    #: If a call may run for more than an hour, the time for its attempts is added to the default.
    expires_in_s: Annotated[float, Meta(gt=0, le=MAX_EXPIRY_S)] = DEFAULT_EXPIRY_S
    dedupe: Dedupe | None = None
    #: The HTTP options for this task, in place of the submission's. Not supported in schedules and queues.
    request: RequestOptions | None = None


#: The value of ``CrawlRules.since`` that selects the latest complete crawl with the same start URLs.
LAST: Final = "last"

DEFAULT_MAX_PAGES: Final = 100_000

#: The safeguards of a crawl that can be disabled.
CrawlGuard = Literal["traps", "file-types", "parameters", "duplicates", "actions", "logout"]


class CrawlRules(Request, frozen=True):
    """The rules that decide which links a crawl follows."""

    #: The start URLs, which ``scope`` is relative to.
    start: Annotated[tuple[Url, ...], Meta(min_length=1, max_length=100)]
    scope: Literal["page", "prefix", "host", "domain"] = "host"
    include: Annotated[tuple[Glob, ...], Meta(max_length=100)] = ()
    exclude: Annotated[tuple[Glob, ...], Meta(max_length=100)] = ()
    #: The maximum number of links between a start URL and a page.
    depth: Annotated[int, Meta(ge=0, le=1_000)] | None = None
    max_pages: Annotated[int, Meta(ge=1, le=MAX_INT)] = DEFAULT_MAX_PAGES
    #: The job ID of a previous crawl, or ``"last"``. Its pages are fetched again to detect changes.
    since: Annotated[str, Meta(pattern=r"^(?:last|[0-9a-f-]{36})$(?!\n)")] | None = None
    follow_nofollow: bool = False
    disabled_guards: Annotated[tuple[CrawlGuard, ...], Meta(max_length=16)] = ()
    #: The tasks report steps, such as next pages.
    has_steps: bool = False


#: A key in a task's ``spec``: the digest of its request options, so that tasks with different options are distinct.
REQUEST_DIGEST_KEY: Final = "_request"
#: A key in the ``meta`` of a recheck task: the ID of the task that already fetched the page.
RECHECK_KEY: Final = "_again"
#: The kind of task that sends one request and returns the response as it is.
EXCHANGE_KIND: Final = "exchange"
#: The built-in kinds that need a URL.
URL_KINDS: Final = frozenset({*PURPOSE_KINDS, EXCHANGE_KIND})
#: The label of workers that support ``RequestOptions``.
REQUESTS_LABEL: Final = "requests"
#: The label of workers that support ``RequestOptions.login``.
LOGIN_LABEL: Final = "form-login"
#: The label of workers that refuse private addresses, and names that they cannot resolve.
PUBLIC_ONLY_LABEL: Final = "public-only"
#: The labels and versions that calls stored before 0.8.0 may require. Every worker meets them.
RETIRED_CALL_LABELS: Final = frozenset({"argument-parts", "binary-values", "sandbox:replacements", "sandbox:verdicts"})
#: The same for any stored task or schedule.
RETIRED_LABELS: Final = RETIRED_CALL_LABELS | {
    *("auto", "crawl-options", "element-markdown", "embedded", "fields", "ignore-total", "lists", "pdf"),
    *("purpose", "selectors", "steps", "values"),
}

OnDrop = Literal["warn", "pause", "repair"]
#: Whether a second worker repeats a sample of the tasks (``rendezvous.ledger.policy.spot_checks``).
AcceptedBy = Literal["trust", "spot-check"]


class Submission(Request, frozen=True):
    """Up to 1,000 tasks. They are added to ``job``, which must have the same owner, or to a new job."""

    tasks: Annotated[tuple[NewTask, ...], Meta(min_length=1, max_length=MAX_TASKS_PER_SUBMISSION)]
    job: TaskIdText | None = None
    name: NameText | None = None
    #: The limit on a new job's total rewards, including later submissions.
    budget_wei: WeiText | None = None
    #: How a new job is paid for: per task (the default), or by vouchers on payment channels. Cannot be changed later.
    settle: Settle | None = None
    #: Makes a new job a crawl: links found by its ``crawl-page`` tasks become new tasks.
    crawl: CrawlRules | None = None
    #: The options for these tasks, stored until the job's last task has finished.
    request: RequestOptions | None = None
    #: The action when a selector of a new job stops matching. A warning is always issued.
    on_drop: OnDrop | None = None
    #: How a new job's results are accepted. Workers are trusted by default. Cannot be changed later.
    acceptance: AcceptedBy | None = None
    #: Restricts a new job, including tasks added later, to the workers that the operator trusts.
    trusted_only: bool = False
    #: Lets any worker receive the credentials in this submission. Otherwise they make the job ``trusted_only``.
    trust_all_workers: bool = False


def lacks_spending_limit(submission: Submission) -> bool:
    """Return whether a submission starts a paid crawl with neither a budget nor a page limit of its own."""
    rules = submission.crawl
    if rules is None or rules.max_pages != DEFAULT_MAX_PAGES or submission.budget_wei is not None:
        return False
    return any(int(task.reward_wei) for task in submission.tasks)


class NewJob(Request, frozen=True):
    """An open job. It starts without tasks, and is not done until it has been closed."""

    name: NameText | None = None
    budget_wei: WeiText | None = None
    settle: Settle | None = None
    trusted_only: bool = False
    acceptance: AcceptedBy | None = None
    #: The most tasks that workers may hold at once. A job with this limit accepts only tasks without URLs.
    max_running: Annotated[int, Meta(ge=1, le=1_000_000)] | None = None


class SubmittedTask(Response, frozen=True):
    """The outcome for one submitted task: it was created, or it is a duplicate of task ``id``."""

    id: str
    status: Literal["created", "duplicate"]


class Submitted(Response, frozen=True):
    """The response to a submission. Tasks are listed in the order they were submitted."""

    job: str
    tasks: tuple[SubmittedTask, ...]
    warnings: tuple[str, ...] = ()


class TaskBody(Response, frozen=True):
    """A task as a worker receives it in a grant."""

    id: str
    job: str
    kind: str
    urls: tuple[str, ...]
    spec: dict[str, Any] = {}
    meta: dict[str, Any] = {}
    max_run_s: Seconds = 300.0
    attempt: Count = 1
    #: Counts how often the task has been funded. A completion is signed for one generation.
    generation: Annotated[int, Meta(ge=1, le=MAX_INT)] | None = None
    #: The reward, if it is paid by voucher. The worker checks its voucher against this amount.
    voucher_wei: WeiText | None = None
    #: The page's state in the previous crawl (see ``swarm.content.previous``).
    earlier: dict[str, Any] | None = None
    request: RequestOptions | None = None
    #: The job's cookies for this host; None if the job has no cookie jar.
    cookies: tuple[Cookie, ...] | None = None
    #: The page is not suspected of being in a crawler trap, so the root needs no other evidence if it has rows.
    trusts_rows: bool = False
    #: How to tell that the session in ``cookies`` is still valid.
    login_evidence: LoginEvidence | None = None
    #: The User-Agent to send with ``cookies``, whether or not they come from a login.
    login_agent: str | None = None
    #: The requester, if the task has code and the operator allows that requester to send it. Only the root sets this.
    code_sender: str | None = None
    #: The request may change the site's language, so it gets no cookie jar unless a login needs one.
    is_isolated: bool = False
    #: The small blocks of a call's uploaded arguments, by CID. The worker downloads the others.
    arguments: dict[str, bytes] = {}
    #: The requester of a call without code, which the worker shows to its owner.
    requester: str | None = None
    #: The reward of a call.
    reward_wei: WeiText | None = None
    #: The job's share of this worker's cores. Its further calls must wait, even while other cores are idle.
    job_cores: int | None = None
    #: Only trusted workers may run the task, so its result must not be shared with peers.
    is_private: bool = False
    #: The task has been retried after it had failed, or was imported from another root.
    is_replayed: bool = False
    #: The root may compare the page with other workers' pages, so the result needs a ``Look``.
    is_compared: bool = False

    @property
    def url(self) -> str:
        """The task's first URL, or an empty string if it has none."""
        return self.urls[0] if self.urls else ""

    @property
    def outcome_urls(self) -> tuple[str, ...]:
        """The URL of each outcome in the task's result. A task without URLs has one outcome, whose URL is empty."""
        return self.urls or ("",)


class TaskView(Response, frozen=True):
    """A task as shown to its owner and to operators. Times are Unix timestamps from the ledger's clock."""

    id: str
    job: str
    owner: str
    kind: str
    urls: tuple[str, ...]
    host: str
    status: str
    priority: int
    tier: str
    created_at: float
    spec: dict[str, Any] = {}
    meta: dict[str, Any] = {}
    requires: Requires = Requires()
    reward_wei: str = "0"
    attempts: int = 0
    max_attempts: int = 3
    not_before: float | None = None
    expires_at: float | None = None
    assignee: str | None = None
    instance: str | None = None
    fence: int = 0
    via: str | None = None
    lease_s: float | None = None
    reason: str | None = None
    detail: str | None = None
    result: str | None = None
    result_bytes: int | None = None
    finished_at: float | None = None
    on_chain: float | None = None
    accepted: float | None = None
    paid: float | None = None
    refunded: float | None = None
    #: Increases in the order in which tasks were queued, unlike the IDs of a crawl's tasks.
    position: int = 0
    #: The steps of each reward's payment. Omitted from lists.
    payments: tuple[PaymentStep, ...] = ()
    #: A failed task's report and the worker that sent it, as in ``ResultView``.
    report: str | None = None
    worker: str | None = None
    #: The start of its latest attempt.
    granted_at: float | None = None


class ResultView(Response, frozen=True):
    """A finished task, with the CID of its result or the reason it has none."""

    task: str
    urls: tuple[str, ...]
    status: str
    result: str | None = None
    meta: dict[str, Any] = {}
    reason: str | None = None
    detail: str | None = None
    finished_at: float | None = None
    #: The task's ``TaskView.position``.
    position: int = 0
    #: For a failed task, the executor's report of the last attempt, if it made one. It is untrusted text.
    report: str | None = None
    #: The address of the worker that sent ``report``.
    reporter: str | None = None
    kind: str = ""


#: The value of the ``Prefer`` header that requests ``Completions.blocks``.
PREFER_BLOCKS: Final = "blocks"


class EventView(Response, frozen=True):
    """An event in a task's history. ``id`` is its position in this root's event stream."""

    id: int
    task: str
    seq: int
    to: str
    by: str
    at: float
    move: str
    source: str | None = None
    who: str | None = None
    fence: int | None = None
    reason: str | None = None
    detail: str | None = None
    job: str | None = None


class TasksCancelled(Response, frozen=True):
    """The tasks that are cancelled, and that no worker has started."""

    tasks: tuple[str, ...]
