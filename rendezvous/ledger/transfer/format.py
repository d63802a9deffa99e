"""The ``state`` field, which makes the lines of an export add up to whole jobs.

Every line repeats its job's settings and sizes. No selection of lines can therefore lose a limit, and the importing
root can tell whether it has the whole job. Field names are part of the format, and unknown ones are rejected.

A ``Row`` class declares the exported columns of one table. ``tests/rendezvous/ledger/test_transfer.py`` lists all other
columns and tables, and fails when one is added.
"""

from __future__ import annotations

import enum
from typing import Annotated, ClassVar, Final, Literal, get_args

import msgspec
from msgspec import Meta

from rendezvous.ledger.policy.pauses import THE_IMPORT
from swarm.wire import CrawlRules, FieldWarning, Request
from swarm.wire.base import CidText, Count, NameText, TaskIdText, WeiText
from swarm.wire.jobs import SelectorRepair
from swarm.wire.tasks import OnDrop

_Flag = Literal[0, 1] | None
_SmallCount = Annotated[int, Meta(ge=0, lt=2**31)]


class Omission(enum.StrEnum):
    """A part of a job that an export cannot carry."""

    REQUEST = "request"
    COOKIES = "cookies"
    SCHEDULE = "schedule"
    UNSUBMITTED = "unsubmitted"
    PROGRAM = "program"
    PREPAID = "prepaid"
    PROGRESS = "progress"
    LATE_RESULTS = "late_results"


#: The omissions that a later export of the same job can avoid.
TEMPORARY_OMISSIONS: Final = frozenset(
    {Omission.UNSUBMITTED, Omission.PREPAID, Omission.PROGRESS, Omission.LATE_RESULTS}
)


_OMISSIONS: Final = {
    Omission.REQUEST: (
        "its headers, cookies, body, proxy or login, without which its tasks fail "
        "(on the new root, use swarm cancel and swarm rm, then run its command again)"
    ),
    Omission.COOKIES: "the cookies that sites have set, so pages may differ",
    Omission.SCHEDULE: "its schedule, so no output is delivered (add the schedule again)",
    Omission.UNSUBMITTED: "the tasks that were still being submitted (let the submission finish on the old root)",
    Omission.PROGRAM: "the program that adds its tasks and closes it (run it again)",
    Omission.PREPAID: "payments from before a restore, so those tasks would be paid again",
    Omission.PROGRESS: (
        "the tasks that the old root goes on to finish, so they would be paid twice "
        "(use swarm-root pause there, and wait until no task is active)"
    ),
    Omission.LATE_RESULTS: (
        "the results that offline workers may still deliver, so those calls would be paid twice "
        "(let the old root run them first)"
    ),
}


def describe_omissions(omitted: tuple[Omission, ...]) -> str:
    text = "the export lacks " + "; ".join(_OMISSIONS[omission] for omission in omitted)
    if TEMPORARY_OMISSIONS.intersection(omitted):
        text += "; export it again, and remove any imported copy with swarm cancel and swarm rm first"
    return text


class Row(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True, tag_field="table"):
    """A row of the table that its tag names."""

    #: The rest of the query for the rows of the job number ``:job``.
    source: ClassVar[str] = "FROM {table} WHERE job = :job"

    @classmethod
    def get_table(cls) -> str:
        return str(cls.__struct_config__.tag)

    @classmethod
    def build_query(cls, columns: str = "") -> str:
        return f"SELECT {columns or ', '.join(cls.__struct_fields__)} {cls.source.format(table=cls.get_table())}"


class JobRow(Row, frozen=True, tag="jobs"):
    source = "FROM jobs WHERE n = :job"

    created_at: float
    name: str | None = None
    settle: Literal["channel"] | None = None
    acceptance: Literal["spot-check"] | None = None
    is_scheduled: _Flag = None
    is_open: _Flag = None
    is_trusted_only: _Flag = None
    has_unverified_login: _Flag = None
    max_running: _SmallCount | None = None
    is_drop_in: _Flag = None
    seen_at: float | None = None
    interrupted_at: float | None = None
    awaited_bytes: Count | None = None


class PauseRow(Row, frozen=True, tag="pauses"):
    source = "FROM pauses WHERE scope = 'job' AND resumed_to IS NULL AND name = (SELECT id FROM jobs WHERE n = :job)"

    who: NameText
    why: str
    since: float


class CrawlRow(Row, frozen=True, tag="crawls"):
    rules: str
    reached: str
    pages: Count
    left_out: str
    asked_to: Count | None = None

    def __post_init__(self) -> None:
        msgspec.json.decode(self.rules, type=CrawlRules)
        msgspec.json.decode(self.reached, type=list[str])
        msgspec.json.decode(self.left_out, type=dict[str, int])

    @property
    def since(self) -> str | None:
        return msgspec.json.decode(self.rules, type=CrawlRules).since


class WarningRow(Row, frozen=True, tag="field_warnings"):
    field: str
    since: float
    warning: str
    ended: str | None = None

    def __post_init__(self) -> None:
        msgspec.json.decode(self.warning, type=FieldWarning)


class RepairRow(Row, frozen=True, tag="job_repairs"):
    run: str
    repairs: str
    checked: Count | None = None

    def __post_init__(self) -> None:
        msgspec.json.decode(self.repairs, type=list[SelectorRepair])


class FieldsRow(Row, frozen=True, tag="job_fields"):
    run: str
    counts: bytes
    on_drop: OnDrop | None = None


class NameRow(Row, frozen=True, tag="crawl_names"):
    # Each half of the union has its own partial index.
    source = """FROM (
        SELECT seen.*, coalesce(
            (SELECT id FROM tasks WHERE seq = seen.seq), (SELECT id FROM archive WHERE seq = seen.seq)) AS task
        FROM (SELECT * FROM crawl_names WHERE job = :job AND reason IS NULL
            UNION ALL SELECT * FROM crawl_names WHERE job = :job AND reason IS NOT NULL) AS seen) AS named
    """

    digest: str
    #: The ID in place of ``seq``.
    task: TaskIdText
    url: str | None = None
    reason: str | None = None
    quota: str | None = None


class TrailRow(Row, frozen=True, tag="crawl_trails"):
    source = """FROM crawl_trails WHERE digest IN (
        SELECT digest FROM crawl_names WHERE job = :job AND reason IS NULL
        UNION ALL SELECT digest FROM crawl_names WHERE job = :job AND reason IS NOT NULL
        UNION ALL SELECT dedupe FROM tasks JOIN task_bodies ON task_bodies.seq = tasks.seq WHERE job = :job)
    """

    digest: str
    trail: str


class PatternRow(Row, frozen=True, tag="crawl_patterns"):
    pattern: str
    known: int
    hits: Count | None = None


class InputRow(Row, frozen=True, tag="input_blocks"):
    # Children must precede their nodes. The CIDs of leaves start with bafk, and those of nodes with bafy.
    source = """FROM (
        SELECT *, NULL AS frame FROM input_blocks WHERE job = :job AND stored != cid
        ORDER BY substr(cid, 1, 4), input, added_at
    ) AS blocks"""

    input: NameText
    cid: CidText
    #: Only the exporting root uses this.
    stored: CidText
    #: The block as a Zstandard frame, unless it is lost. It is decrypted, because each swarm has its own key.
    frame: bytes | None = None


#: The rows that are too many or too large to repeat. They follow the job's last task.
BulkRow = FieldsRow | NameRow | TrailRow | PatternRow | InputRow
BULK_ROWS: Final[tuple[type[BulkRow], ...]] = get_args(BulkRow)
#: The queries for ``JobState.sizes``.
SIZE_QUERIES: Final = {
    "tasks": "SELECT CAST(coalesce(sum(tasks), 0) AS BIGINT) FROM job_counts WHERE job = :job",
    **{row_type.get_table(): row_type.build_query("count(*)") for row_type in BULK_ROWS},
}


class JobState(Request, frozen=True):
    """A job at one moment."""

    #: The time at which a task last changed its status. It tells the exports of a job apart.
    changed_at: float
    settings: JobRow
    #: The number of rows in each table that has any.
    sizes: dict[str, Count]
    crawl: CrawlRow | None = None
    warnings: tuple[WarningRow, ...] = ()
    repairs: tuple[RepairRow, ...] = ()
    pause: PauseRow | None = None
    #: The budget, less the rewards that workers have earned.
    budget_wei: WeiText | None = None
    #: The rewards count towards the owner's allowance.
    has_allowance: bool = False
    #: The job with which the remaining pages are compared. It precedes this one in the export.
    baseline: TaskIdText | None = None
    omitted: tuple[Omission, ...] = ()


def describe_import_pause(job: JobState) -> str:
    """Return why an import pauses a job by itself, or an empty string if it does not."""
    causes = [describe_omissions(job.omitted)] if job.omitted else []
    if job.pause is not None and job.pause.who == THE_IMPORT:
        causes.append(job.pause.why)
    return "; ".join(causes)


class Progress(Request, frozen=True):
    """The columns of ``tasks`` that a submission cannot set."""

    created_at: float
    attempts: _SmallCount = 0
    reason: str | None = None
    detail: str | None = None
    result: CidText | None = None
    result_bytes: Count | None = None
    finished_at: float | None = None
    accepted: float | None = None
    on_chain: float | None = None
    paid: float | None = None
    refunded: float | None = None
    ran_s: float | None = None


class State(Request, frozen=True):
    """The part of a job that one line carries."""

    job: JobState
    progress: Progress
    #: The last funding generation of a task that has a reward.
    generation: Annotated[int, Meta(ge=0, lt=2**30)] = 0
    trusts_rows: bool = False
    is_isolated: bool = False
    report: str | None = None
    #: The manifest that replaces the result after a repair.
    repaired: CidText | None = None
    #: Zstandard frames of the result's content and manifests.
    blocks: dict[CidText, bytes] = msgspec.field(default_factory=dict)
    rows: tuple[BulkRow, ...] = ()
    #: A task is repeated if its blocks and rows do not fit on one line. Its main line has the manifests, follows the
    #: other blocks, and precedes the other rows.
    is_main: bool = True
    has_more: bool = False
    #: The number of blocks that the exporting root could not read.
    lost_blocks: Count = 0
    #: Set on the last line of the export. Nothing else shows that a file was cut between two jobs.
    ends_export: bool = False

    @property
    def manifests(self) -> list[str]:
        return [cid for cid in (self.repaired, self.progress.result) if cid is not None]
