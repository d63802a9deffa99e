"""Job status, progress and field statistics."""

from __future__ import annotations

from typing import Final

from swarm.model import Settle
from swarm.system.text.counts import number_of
from swarm.wire.base import CidText, Count, Request, Response
from swarm.wire.payments import JobCost
from swarm.wire.preparations import PreparationView
from swarm.wire.tasks import AcceptedBy, CrawlRules, ResultView
from swarm.wire.workers import Stall

HEARTBEAT_INTERVAL_S: Final = 15.0
#: An open job counts as abandoned after this long without a heartbeat.
MAX_SILENCE_S: Final = 4 * HEARTBEAT_INTERVAL_S


class CrawlView(Response, frozen=True):
    """A crawl's rules, and the number of links it skipped for each reason."""

    rules: CrawlRules
    left_out: dict[str, int] = {}
    #: True while pages of the previous crawl remain to be rechecked.
    looks_back: bool = False
    #: One skipped URL for each reason in ``left_out``.
    examples: dict[str, str] = {}
    #: For some reasons, more about that URL, such as "9 of 30 rows" for the end of a pagination.
    details: dict[str, str] = {}


class AddressView(Response, frozen=True):
    """The status of one URL in a crawl."""

    url: str
    job: str
    message: str
    #: The task that fetches the URL or, if it was skipped, the task whose page links to it.
    task: str | None = None
    status: str | None = None
    reason: str | None = None


#: Reserved values of ``FieldWarning.field`` that mark a whole run as bad: the site locked it out, it lost its rows, or
#: an import brought only a part of it.
ACCESS_LOST: Final = "_access"
ROWS_LOST: Final = "_rows"
PARTLY_IMPORTED: Final = "_import"
RUN_WARNINGS: Final = (ACCESS_LOST, ROWS_LOST, PARTLY_IMPORTED)
#: The value of ``SelectorRepair.field`` for the selector of the rows (``each``).
ROW_SELECTOR: Final = "_each"


class SelectorRepair(Response, frozen=True, kw_only=True):
    """The replacement of a broken selector by one that gives the values of an earlier run."""

    field: str
    old: str
    new: str
    #: The job in which the selector broke. Later runs inherit the repair.
    job: str
    #: A clause that says on how many pages the new selector gave the earlier values.
    evidence: str
    #: The number of that job's rows that were extracted again.
    rows: int = 0
    #: The type of value that the old selector gives on affected pages, as in ``FieldSeen.types``.
    broken_type: str = "nothing"

    def describe(self, job: str) -> str:
        """Describe the repair as it concerns a job."""
        name = "--each" if self.field == ROW_SELECTOR else self.field
        if job != self.job:
            return f"{name} uses '{self.new}' instead of '{self.old}', as repaired in job {self.job}"
        rows = number_of(self.rows, "row")
        return f"{name} was repaired in {rows}: '{self.old}' is now '{self.new}', which {self.evidence}"


class FieldWarning(Response, frozen=True, kw_only=True):
    """A warning that a field stopped returning its usual values. ``since`` is a Unix timestamp."""

    field: str
    message: str
    #: The suggested command.
    hint: str
    since: float = 0.0
    #: Examples of affected pages.
    pages: tuple[str, ...] = ()
    #: True if the job was paused for review.
    is_paused: bool = False
    #: False if the rows cannot be rebuilt from stored pages, as when pages without the field failed.
    is_stored: bool = True
    #: The selector stopped matching, as opposed to returning another type.
    is_missing: bool = False
    #: The outcome of the search for a new selector. Empty until the job has finished or is paused.
    diagnosis: str = ""
    #: True if ``hint`` has a verified selector for the field, instead of a placeholder.
    has_selector: bool = False

    @property
    def is_bad_run(self) -> bool:
        """True if this warning keeps the run from replacing an output or becoming a baseline."""
        return self.field in RUN_WARNINGS

    @property
    def repair(self) -> str:
        """The suggested fix, worded as a clause."""
        if self.is_bad_run:
            return f"if the result is correct, accept it with {self.hint}"
        command = f"{'' if self.has_selector else 'fix the selector and '}run {self.hint}"
        if self.is_stored:
            return f"{command} to extract the field from the stored pages"
        return f"{command} to fetch the pages again"


class JobView(Response, frozen=True):
    """A job with its task counts by status. ``done`` is true once all tasks have finished."""

    id: str
    owner: str
    created_at: float
    total: int
    counts: dict[str, int]
    done: bool
    name: str | None = None
    settle: Settle = Settle.TASK
    crawl: CrawlView | None = None
    warnings: tuple[FieldWarning, ...] = ()
    acceptance: AcceptedBy = "trust"
    #: The uncompressed size of the results, including content shared with other jobs. None if it is unknown.
    size_bytes: int | None = None
    #: True if a schedule started the job because it was due.
    is_scheduled: bool = False
    #: The outages and stalled workers that may be holding up an unfinished job. Omitted from lists.
    stalls: tuple[Stall, ...] = ()
    #: True while the job's owner may still add tasks. An open job is never ``done``.
    is_open: bool = False
    #: The selectors that ``on_drop="repair"`` replaced in this job or in its earlier runs.
    repairs: tuple[SelectorRepair, ...] = ()
    #: True if a repair may still change the job's rows. Repairs are made once all tasks have finished.
    awaits_repair: bool = False
    #: True if only the workers that the operator trusts may run the job.
    trusted_only: bool = False
    #: True if the job is unfinished and paused. Only lists of jobs report it.
    is_paused: bool = False
    #: Present if the job has a spending limit or has paid a reward. Only lists of jobs report it.
    cost: JobCost | None = None
    #: True if there is no evidence that the site accepted the job's login.
    has_unverified_login: bool = False
    #: The number of ``failed`` tasks that were skipped because their page opts out of the job's purpose.
    opted_out: int = 0
    #: The workers that fail calls which others complete, and failures that are not final yet. Omitted from lists.
    faults: tuple[Stall, ...] = ()
    #: True if it was cancelled or timed out while it was open, so its program may not have submitted every task.
    is_interrupted: bool = False
    #: The time at which it ended without its program having closed it, or that of a silent open job's last heartbeat.
    abandoned_at: float | None = None
    #: What workers are installing or downloading for an unfinished job. Omitted from lists.
    preparations: tuple[PreparationView, ...] = ()

    @property
    def is_cancelled(self) -> bool:
        """True if the job has ended with cancelled tasks, or before its program had closed it."""
        return self.done and bool(self.counts.get("cancelled") or self.abandoned_at)


class Heartbeat(Request, frozen=True):
    """A sign that a program still uses its job."""

    #: The job expires as the root's ``--drop-in-timeout`` and ``--drop-in-retention`` say. The first heartbeat decides.
    is_drop_in: bool = False


class ResultSize(Request, frozen=True):
    """The compressed size of a result."""

    size_bytes: Count


class Reservation(Response, frozen=True):
    """The confirmation that the root has room for a result."""

    #: The store is far from full, so this many further bytes may be uploaded in the next few seconds without asking.
    spare_bytes: Count = 0


class DeletedJobs(Response, frozen=True):
    """A page of deleted jobs, and the cursor for the next request."""

    jobs: tuple[str, ...]
    cursor: Count


class Completions(Response, frozen=True):
    """Finished tasks in the order in which they finished."""

    items: tuple[ResultView, ...]
    #: Pass this to the next request.
    cursor: Count
    #: True if more results can be read without waiting.
    has_more: bool = False
    #: True if the job is done and all its results have been listed.
    done: bool = False
    #: Small manifests and records of these items by CID, if the request has ``Prefer: blocks``. Verify them before use.
    blocks: dict[CidText, bytes] = {}
    #: The job's status. It is omitted, for speed, if the job is open and there are items.
    job: JobView | None = None


class DeletionView(Response, frozen=True):
    """The progress of a deletion. ``is_pending`` is true while the deleted job still occupies disk space."""

    job: str
    is_pending: bool
    #: The reason that the root could not free the space yet. It retries automatically.
    postponed: str | None = None


class FieldSeen(Response, frozen=True):
    """Statistics for one field in one run."""

    #: The number of rows examined. Fast jobs are sampled.
    rows: int
    #: Row counts by value type: number, text, date, URL, list, object or nothing.
    types: dict[str, int]
    example: str | None = None
    #: The page that the example came from.
    url: str | None = None

    @property
    def found(self) -> str:
        """The percentage of rows that have a value, formatted for display. Empty if there are no rows."""
        return f"{1 - self.types.get('nothing', 0) / self.rows:.0%}" if self.rows else ""

    @property
    def gives(self) -> str:
        """The value types, most frequent first."""
        return ", ".join(name for name in self.types if name != "nothing")


class FieldView(Response, frozen=True):
    """Statistics for one field in this run and, if there is one, in the last good run."""

    name: str
    now: FieldSeen
    before: FieldSeen | None = None


class FieldsView(Response, frozen=True):
    """Statistics for all fields of a job."""

    job: str
    #: The number of pages examined.
    pages: int = 0
    fields: tuple[FieldView, ...] = ()
    #: The job ID of the last good run.
    before: str | None = None
    warnings: tuple[FieldWarning, ...] = ()
    repairs: tuple[SelectorRepair, ...] = ()
    #: True if the root is still searching for selectors or extracting rows. Repeat the request to wait for it.
    is_repairing: bool = False


class JobSample(Response, frozen=True):
    """A job's finished, total and failed task counts ``ago_s`` seconds ago."""

    ago_s: float
    ended: int
    total: int
    failed: int = 0


class SiteWait(Response, frozen=True):
    """A job's backlog on one host: the task count, an example task and the minimum time needed."""

    host: str
    tasks: int
    task: str
    lasts_s: float


class JobProgress(Response, frozen=True):
    """A job's throughput and estimated time remaining."""

    id: str
    #: Oldest first. Older samples are sparser.
    samples: tuple[JobSample, ...]
    #: Largest backlog first. At most 1,000 tasks are counted.
    sites: tuple[SiteWait, ...] = ()
    #: The recent rate of finished tasks, or None if there is too little data.
    rate_per_s: float | None = None
    #: The bounds of the estimated time remaining, or None if there is no estimate.
    least_s: float | None = None
    most_s: float | None = None
