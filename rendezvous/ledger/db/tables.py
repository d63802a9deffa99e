"""The ledger's tables, defined once in SQLAlchemy Core for SQLite and PostgreSQL.

Tasks with the same host and requirements (``demands``) share a host queue (``lanes``). A queue stores its first ready
task and the time at which its host accepts requests again. A claim reads only open queues, so blocked tasks never delay
others. Delayed tasks have the status ``waiting``, so a claim need not filter them out either.

History is a linked list and needs no index: a task points to its last event, and each event to the previous one. See
also ``money_tables`` and ``schedule_tables``.

After a change, run ``scripts/dev/sqlite_schema``.
"""

from __future__ import annotations

from sqlalchemy import (
    Column,
    Double,
    Index,
    Integer,
    LargeBinary,
    String,
    Table,
    Text,
    text,
)

from rendezvous.ledger.db import (
    money_tables,  # noqa: F401 -- registers its tables in the metadata
    pack_tables,  # noqa: F401 -- registers its tables in the metadata
    recovery_tables,  # noqa: F401 -- registers its tables in the metadata
    schedule_tables,  # noqa: F401 -- registers its tables in the metadata
)
from rendezvous.ledger.db.schema import Number, metadata, partial
from swarm.model import Status

__all__ = ["metadata"]  # it has every table only when it is imported from here

# ── tasks ─────────────────────────────────────────────────────────────────────────────────────────────────────────

jobs = Table(
    "jobs",
    metadata,
    Column("n", Number, primary_key=True),
    Column("id", String, nullable=False, unique=True),
    Column("owner", String, nullable=False),
    Column("name", String),
    Column("created_at", Double, nullable=False),
    #: The settlement mode, fixed at creation. NULL means per task.
    Column("settle", String),
    #: ``spot-check`` if some results are verified before they are accepted, or NULL if workers are trusted.
    Column("acceptance", String),
    #: 1 if a schedule started the job because it was due.
    Column("is_scheduled", Integer),
    #: 1 while the job is open for more tasks (``jobs.open_jobs``).
    Column("is_open", Integer),
    #: 1 if all of its tasks require a trusted worker.
    Column("is_trusted_only", Integer),
    Column("has_unverified_login", Integer),
    #: The limit on its active tasks, if any.
    Column("max_running", Integer),
    #: The time at which one of its tasks without URLs last started or ended (``state.job_queues``).
    Column("turn_s", Double),
    #: Set by the heartbeats of its program (``jobs.open_jobs``).
    Column("is_drop_in", Integer),
    Column("seen_at", Double),
    #: When it was closed by a cancellation or a timeout, instead of by its program.
    Column("interrupted_at", Double),
    #: While it is paused for lack of space, the size of the result that did not fit (``space``).
    Column("awaited_bytes", Number),
    Index("jobs_of_owner", "owner", "n"),
)

#: Each requester's turn, and the operator's limit on its cores.
requesters = Table(
    "requesters",
    metadata,
    Column("owner", String, primary_key=True),
    Column("turn_s", Double, nullable=False),
    Column("max_cores", Integer),
    sqlite_with_rowid=False,
)

#: What each job holds on each worker (``rendezvous.ledger.policy.shares.Holding``).
holdings = Table(
    "holdings",
    metadata,
    *(Column(name, Number, primary_key=True) for name in ("worker", "job", "is_call")),
    *(Column(name, Integer, nullable=False) for name in ("cores", "leased")),
    *(Column(name, Double, nullable=False) for name in ("since", "first_s", "start_s", "call_s", "waited_s")),
    sqlite_with_rowid=False,
)

#: The core-seconds of the calls that ended on each day since 1970.
core_usage = Table(
    "core_usage",
    metadata,
    Column("day", Integer, primary_key=True),
    Column("owner", String, primary_key=True),
    Column("worker", Number, primary_key=True),
    Column("used_s", Double, nullable=False),
    sqlite_with_rowid=False,
)

#: Deleted jobs whose rows or content have not been removed yet (``jobs.deletion``).
deleted_jobs = Table(
    "deleted_jobs",
    metadata,
    Column("n", Number, primary_key=True, autoincrement=False),
    Column("id", String, nullable=False),
    Column("owner", String, nullable=False),
    Column("created_at", Double, nullable=False),
    Column("finished_at", Double, nullable=False),
)

tasks = Table(
    "tasks",
    metadata,
    Column("seq", Number, primary_key=True),
    Column("id", String, nullable=False, unique=True),
    Column("job", Number, nullable=False),
    Column("priority", Integer, nullable=False),
    Column("reward_wei", String, nullable=False),
    Column("max_attempts", Integer, nullable=False),
    Column("max_run_s", Double, nullable=False),
    Column("created_at", Double, nullable=False),
    Column("expires_at", Double, nullable=False),
    Column("status", String, nullable=False),
    Column("lane", Number, nullable=False),
    #: The current or last holder, retained to distinguish its late result from another worker's.
    Column("worker", Number),
    Column("boot", String),
    Column("fence", Number, nullable=False),
    Column("via", String),
    Column("lease_until", Double),
    Column("granted_at", Double),
    #: When a waiting task becomes pending.
    Column("wake_at", Double),
    #: The number of finished attempts, whether failed, lost or completed.
    Column("attempts", Integer, nullable=False),
    #: Lost leases as JSON: [[worker, time, restarted, boot], …]. The last two items may be absent.
    Column("lost", Text),
    #: The earliest time at which a passed-over worker becomes eligible again.
    Column("passed_until", Double),
    Column("reason", String),
    Column("detail", Text),
    Column("result", String),
    Column("result_bytes", Number),
    Column("finished_at", Double),
    Column("funding_generation", Integer, nullable=False),
    #: The number of events, and the ID of the last one.
    Column("events", Integer, nullable=False),
    Column("last_event", Number, nullable=False),
    Column("accepted", Double),
    Column("on_chain", Double),
    Column("paid", Double),
    Column("refunded", Double),
    #: The sort key within a queue, combining priority and age (``rendezvous.ledger.policy.order.rank``).
    Column("rank", Double, nullable=False, server_default=text("0")),
    #: The run time that the worker reported with the result of a task without URLs.
    Column("ran_s", Double),
)
_PENDING, _WAITING, _ACTIVE = Status.PENDING.value, Status.WAITING.value, Status.ACTIVE.value
partial("tasks_ready", tasks.c.lane, tasks.c.rank, tasks.c.seq, where=f"status = '{_PENDING}'")
partial("tasks_waiting", tasks.c.wake_at, where=f"status = '{_WAITING}'")
# Used to find a worker's leases. Sweeps scan it in full, but its size is bounded by the number of worker slots.
partial("tasks_held", tasks.c.worker, tasks.c.lease_until, where=f"status = '{_ACTIVE}'")
partial("tasks_expiring", tasks.c.expires_at, where=f"status IN ('{_PENDING}', '{_WAITING}')")
partial("tasks_passed_over", tasks.c.passed_until, where="passed_until IS NOT NULL")
partial("tasks_failed", tasks.c.reason, tasks.c.lane, tasks.c.seq, where=f"status = '{Status.FAILED.value}'")
Index("tasks_of_job", tasks.c.job, tasks.c.seq)
partial("tasks_failed_of_job", tasks.c.job, tasks.c.reason, tasks.c.seq, where=f"status = '{Status.FAILED.value}'")

#: Large, rarely read task data. It is stored separately so that a transition rewrites only a short row.
task_bodies = Table(
    "task_bodies",
    metadata,
    Column("seq", Number, primary_key=True),
    Column("body", Text, nullable=False),
    Column("dedupe", String, nullable=False),
    Column("dedupe_ttl_s", Double, nullable=False),
    #: While the task is a dead letter, the executor's report of its last attempt.
    Column("report", Text),
)

#: The task that holds each dedupe key. The task's status and finish time determine whether the key has expired.
dedupes = Table(
    "dedupes",
    metadata,
    Column("digest", String, primary_key=True),
    Column("seq", Number, nullable=False),
    sqlite_with_rowid=False,
)

events = Table(
    "events",
    metadata,
    Column("id", Number, primary_key=True),
    Column("seq", Number, nullable=False),
    #: The position in the task's history, starting at 1.
    Column("n", Integer, nullable=False),
    Column("previous", Number),
    Column("move", String, nullable=False),
    Column("source", String),
    Column("target", String, nullable=False),
    Column("actor", String, nullable=False),
    #: The operator's name. An assignee is identified by ``worker``, and a requester by the job's owner.
    Column("who", String),
    Column("worker", Number),
    Column("fence", Number),
    Column("reason", String),
    Column("detail", Text),
    Column("at", Double, nullable=False),
)

#: Old finished tasks, each compressed together with its history (``views.pack``).
archive = Table(
    "archive",
    metadata,
    Column("seq", Number, primary_key=True, autoincrement=False),
    Column("id", String, nullable=False),
    Column("job", Number, nullable=False),
    Column("status", String, nullable=False),
    Column("record", LargeBinary, nullable=False),
    Index("archive_by_id", "id"),
    Index("archive_of_job", "job", "seq"),
)

#: Jobs that follow links.
crawls = Table(
    "crawls",
    metadata,
    Column("job", Number, primary_key=True, autoincrement=False),
    #: JSON: ``swarm.wire.CrawlRules``.
    Column("rules", Text, nullable=False),
    #: JSON: the redirect targets of the start URLs.
    Column("reached", Text, nullable=False),
    #: The number of tasks created, excluding sitemaps.
    Column("pages", Number, nullable=False),
    #: JSON: the number of skipped URLs per reason.
    Column("left_out", Text, nullable=False),
    #: For an incremental crawl, the last baseline task checked for a removed page. NULL if none remain to be checked.
    Column("asked_to", Number),
)
partial("crawls_looking_back", crawls.c.job, where="asked_to IS NOT NULL")

#: URLs that a crawl has seen in addition to its tasks: aliases of pages, and skipped links.
crawl_names = Table(
    "crawl_names",
    metadata,
    #: As in ``dedupes``.
    Column("digest", String, primary_key=True),
    Column("job", Number, nullable=False),
    #: The task that the alias refers to, or the first task that linked to the URL.
    Column("seq", Number, nullable=False),
    #: The URL and the reason, for a skipped link.
    Column("url", Text),
    Column("reason", String),
    #: The exhausted quota (``crawl_patterns.pattern``), or the digest of the URL, that a skipped link waits for.
    Column("quota", String),
    sqlite_with_rowid=False,
)
partial("crawl_left_out", crawl_names.c.job, crawl_names.c.reason, where="reason IS NOT NULL")
partial("crawl_aliases", crawl_names.c.job, where="reason IS NULL")
partial("crawl_held", crawl_names.c.job, crawl_names.c.quota, where="quota IS NOT NULL")

#: How a crawl reached each queued or held link.
crawl_trails = Table(
    "crawl_trails",
    metadata,
    #: As in ``dedupes``.
    Column("digest", String, primary_key=True),
    #: JSON: ``frontier.guards.Trail``.
    Column("trail", Text, nullable=False),
    sqlite_with_rowid=False,
)

#: The usage of each quota (``frontier.quotas``).
crawl_patterns = Table(
    "crawl_patterns",
    metadata,
    Column("job", Number, primary_key=True, autoincrement=False),
    #: As in ``dedupes``.
    Column("pattern", String, primary_key=True),
    #: Requests since the last hit.
    Column("known", Integer, nullable=False),
    #: How often the pattern proved useful.
    Column("hits", Number),
    sqlite_with_rowid=False,
)

#: Per-job request options, which may contain secrets (``state.request_options``).
job_requests = Table(
    "job_requests",
    metadata,
    Column("job", Number, primary_key=True, autoincrement=False),
    #: As in the ``spec`` of its tasks.
    Column("digest", String, primary_key=True),
    #: ``swarm.wire.RequestOptions`` as JSON, encrypted.
    Column("options", Text, nullable=False),
    sqlite_with_rowid=False,
)

#: Per-job cookie jars (the crawler's ``ledger.cookies``).
job_cookies = Table(
    "job_cookies",
    metadata,
    Column("job", Number, primary_key=True, autoincrement=False),
    #: As in ``job_requests``; empty for tasks without request options.
    Column("digest", String, primary_key=True),
    Column("domain", String, primary_key=True),
    #: A list of ``swarm.wire.Cookie`` as JSON, encrypted. Lifetimes count from ``saved_at``.
    Column("cookies", Text, nullable=False),
    Column("saved_at", Double, nullable=False),
)

#: The blocks of jobs' inputs (``jobs.inputs``).
input_blocks = Table(
    "input_blocks",
    metadata,
    Column("job", Number, primary_key=True, autoincrement=False),
    #: The CID of the input, and that of the block.
    Column("input", String, primary_key=True),
    Column("cid", String, primary_key=True),
    #: The CID of the encrypted block in the store.
    Column("stored", String, nullable=False),
    Column("added_at", Double, nullable=False),
    Column("size_bytes", Number, nullable=False, server_default=text("0")),
    Index("input_blocks_by_cid", "cid"),
    Index("input_blocks_by_stored", "stored"),
)

#: The requesters that have a storage limit (``state.storage_limits``).
storage_limits = Table(
    "storage_limits",
    metadata,
    Column("owner", String, primary_key=True),
    Column("used_bytes", Number, nullable=False),
    Column("limit_bytes", Number, nullable=False),
    sqlite_with_rowid=False,
)

#: The requesters that may send code (``ledger.code_senders``).
code_senders = Table("code_senders", metadata, Column("owner", String, primary_key=True), sqlite_with_rowid=False)

#: The distinct bundles of code that a job's calls bring.
job_bundles = Table(
    "job_bundles",
    metadata,
    Column("job", Number, primary_key=True, autoincrement=False),
    Column("cid", String, primary_key=True),
    #: The first task that brought it.
    Column("first_seq", Number, nullable=False),
    sqlite_with_rowid=False,
)

#: The robots.txt rules for our user agent (``ledger.robots``).
robots = Table(
    "robots",
    metadata,
    #: Followed by a salted digest of the proxy's URL, if one was used.
    Column("origin", String, primary_key=True),
    Column("rules", Text, nullable=False),
    Column("crawl_delay_s", Double),
    Column("fetched_at", Double, nullable=False),
    Index("robots_by_age", "fetched_at"),
)

#: Per-job statistics on extracted fields (the crawler's ``ledger.field_stats``).
job_fields = Table(
    "job_fields",
    metadata,
    Column("job", Number, primary_key=True, autoincrement=False),
    #: Shared by all runs of the same crawl. Empty until the first page has been analysed.
    Column("run", String, nullable=False),
    #: The crawler's ``FieldCounts``, packed.
    Column("counts", LargeBinary, nullable=False),
    #: ``pause`` if a warning pauses the job.
    Column("on_drop", String),
    Index("job_fields_of_run", "run", "job"),
)

#: Warnings about fields that no longer yield their usual values.
field_warnings = Table(
    "field_warnings",
    metadata,
    Column("job", Number, primary_key=True, autoincrement=False),
    Column("field", String, primary_key=True),
    Column("since", Double, nullable=False),
    #: ``swarm.wire.FieldWarning`` as JSON.
    Column("warning", Text, nullable=False),
    #: The resolution, or NULL while the warning is active.
    Column("ended", String),
)
partial("field_warnings_lasting", field_warnings.c.job, where="ended IS NULL")

#: The jobs that use ``--on-drop repair`` (the crawler's ``ledger.repairs``).
job_repairs = Table(
    "job_repairs",
    metadata,
    Column("job", Number, primary_key=True, autoincrement=False),
    #: As in ``job_fields``.
    Column("run", String, nullable=False),
    #: A JSON list of ``swarm.wire.SelectorRepair``.
    Column("repairs", Text, nullable=False),
    #: The number of completed tasks when the job was last checked, or NULL until then.
    Column("checked", Number),
    Index("job_repairs_of_run", "run", "job"),
)

#: The manifests that replace results whose rows were extracted again.
repaired_results = Table(
    "repaired_results",
    metadata,
    Column("original", String, primary_key=True),
    Column("job", Number, nullable=False),
    Column("result", String, nullable=False),
    Index("repaired_results_of_job", "job"),
    sqlite_with_rowid=False,
)

#: Inline manifests. Unlike other tables with a text key, this one has a rowid: its rows are too large for index pages.
manifests = Table(
    "manifests",
    metadata,
    Column("cid", String, primary_key=True),
    Column("body", LargeBinary, nullable=False),
    #: The record of a call, if it is small. Each result has its own copy, so that its job can be deleted.
    Column("record_cid", String),
    Column("record", LargeBinary),
    partial("manifests_by_record", "record_cid", where="record_cid IS NOT NULL"),
)

#: Completions signed by workers. ``acceptance`` is the root's signature (JSON), created on first request.
receipts = Table(
    "receipts",
    metadata,
    Column("task", String, primary_key=True),
    Column("generation", Integer, primary_key=True, autoincrement=False),
    Column("fence", Number, nullable=False),
    Column("worker", String, nullable=False),
    Column("payout", String, nullable=False),
    Column("result", String, nullable=False),
    Column("reward_wei", String, nullable=False),
    Column("signature", String, nullable=False),
    Column("accepted_at", Double, nullable=False),
    Column("acceptance", Text),
    sqlite_with_rowid=False,
)

# ── hosts and host queues ─────────────────────────────────────────────────────────────────────────────────────────

demands = Table(
    "demands",
    metadata,
    Column("n", Number, primary_key=True),
    #: The requirements as canonical JSON.
    Column("key", Text, nullable=False, unique=True),
)

hosts = Table(
    "hosts",
    metadata,
    Column("n", Number, primary_key=True),
    Column("host", String, nullable=False, unique=True),
    Column("tokens", Double, nullable=False),
    Column("refilled_at", Double, nullable=False),
    Column("rate_per_s", Double, nullable=False),
    Column("burst", Double, nullable=False),
    Column("held_until", Double),
    Column("held_why", Text),
    #: 1 while an operator has paused the host. The details are in ``pauses``.
    Column("paused", Integer),
    #: The number of active grants if the host has a crawl delay, and otherwise NULL.
    Column("unfinished", Integer),
    #: 1 for anti-affinity: only one worker per network may hold the host's tasks at a time.
    Column("apart", Integer),
    #: The fraction of the rate limit that applies after a worker was quarantined here, and when this ends.
    Column("share", Double),
    Column("share_until", Double),
    #: The host counts as slow until this time, so its tasks may not fill all of a worker's slots.
    Column("slow_until", Double),
)

lanes = Table(
    "lanes",
    metadata,
    Column("n", Number, primary_key=True),
    Column("demand", Number, nullable=False),
    Column("host", Number, nullable=False),
    #: The first ready task, if any.
    Column("head_rank", Double),
    Column("head_seq", Number),
    #: The time at which the host accepts requests again, or the job may run more tasks. NULL if that is now.
    Column("opens_at", Double),
    #: The number of unarchived tasks that refer to this queue, and how many of them are pending.
    Column("task_count", Number, nullable=False, server_default=text("0")),
    Column("ready_count", Number, nullable=False, server_default=text("0")),
    #: The job that has this queue to itself (``state.job_queues``), or 0 if all jobs share it.
    Column("job", Number, nullable=False, server_default=text("0")),
    #: A copy of that job's turn.
    Column("turn_s", Double, nullable=False, server_default=text("0")),
    Index("lanes_of_host", "host", "job", "demand", unique=True),
)
partial(
    "lanes_ready",
    lanes.c.demand,
    lanes.c.turn_s,
    lanes.c.head_rank,
    lanes.c.head_seq,
    where="head_seq IS NOT NULL AND opens_at IS NULL",
)
partial("lanes_by_head", lanes.c.head_seq, where="head_seq IS NOT NULL")
partial("lanes_empty", lanes.c.n, where="task_count = 0")
partial("hosts_apart", hosts.c.n, where="apart IS NOT NULL")
partial("hosts_slow", hosts.c.n, where="slow_until IS NOT NULL")
partial("lanes_closed", lanes.c.opens_at, where="opens_at IS NOT NULL")

# ── operator rules and quarantines ────────────────────────────────────────────────────────────────────────────────

#: Active pauses. A resumed job's row remains until all its parked tasks are requeued.
pauses = Table(
    "pauses",
    metadata,
    Column("scope", String, primary_key=True),
    #: The host or job ID. Empty for the swarm.
    Column("name", String, primary_key=True),
    Column("who", String, nullable=False),
    Column("why", Text, nullable=False),
    Column("since", Double, nullable=False),
    #: The ``seq`` of the last task requeued after resuming, or NULL while paused.
    Column("resumed_to", Number),
    sqlite_with_rowid=False,
)

#: Approved versions. A name with no rows is unrestricted.
approvals = Table(
    "approvals",
    metadata,
    Column("name", String, primary_key=True),
    Column("version", String, primary_key=True),
    Column("who", String, nullable=False),
    Column("at", Double, nullable=False),
    sqlite_with_rowid=False,
)

#: Blocks and quarantines per worker and host.
records = Table(
    "records",
    metadata,
    Column("worker", Number, primary_key=True, autoincrement=False),
    Column("host", Number, primary_key=True, autoincrement=False),
    #: After being blocked, the worker gets no tasks for the host until this time.
    Column("held_until", Double),
    Column("held_why", Text),
    #: The worker's network at the time of its report.
    Column("prefix", String),
    #: JSON: the times of the blocks within the current window.
    Column("reports", Text),
    #: 1 if it was blocked while holding a task requeued from another worker's quarantine.
    Column("careful", Integer),
    Column("changed_at", Double),
    Column("quarantined_until", Double),
    #: The operator, or NULL for an automatic quarantine.
    Column("quarantined_by", String),
    Column("quarantined_why", Text),
    Column("quarantines", Integer, nullable=False),
    Index("records_of_host", "host"),
    Index("records_by_age", "changed_at"),
    sqlite_with_rowid=False,
)

#: Failed spot checks (``policy.spot_checks``).
refutations = Table(
    "refutations",
    metadata,
    Column("worker", Number, primary_key=True, autoincrement=False),
    #: The task and the grant.
    Column("seq", Number, primary_key=True, autoincrement=False),
    Column("fence", Number, primary_key=True, autoincrement=False),
    Column("at", Double, nullable=False),
    Column("why", Text, nullable=False),
    sqlite_with_rowid=False,
)

#: Results that await confirmation by a second worker.
first_results = Table(
    "first_results",
    metadata,
    #: The task and the grant.
    Column("seq", Number, primary_key=True, autoincrement=False),
    Column("fence", Number, primary_key=True, autoincrement=False),
    Column("worker", Number, nullable=False),
    #: JSON: the extracted fields (``policy.spot_checks.View``).
    Column("view", Text, nullable=False),
    Column("at", Double, nullable=False),
    #: JSON: the worker's report (``ops.DoneItem``). NULL if it can't be paid, because an earlier release wrote the row
    #: or the worker was removed.
    Column("result", Text),
    sqlite_with_rowid=False,
)

#: The worker that each profile and session is bound to (``policy.affinity``).
contexts = Table(
    "contexts",
    metadata,
    Column("kind", String, primary_key=True),
    Column("name", String, primary_key=True),
    Column("worker", Number, nullable=False),
    Column("used_at", Double, nullable=False),
    Column("accepted", Integer, nullable=False),
    Column("challenges", Integer, nullable=False),
    Index("contexts_by_age", "kind", "used_at"),
    sqlite_with_rowid=False,
)

#: Task outcomes by kind and software version.
version_counts = Table(
    "version_counts",
    metadata,
    Column("kind", String, primary_key=True),
    #: The release of the worker program.
    Column("worker", String, primary_key=True),
    #: The version of the kind's executor.
    Column("version", String, primary_key=True),
    Column("done", Number, nullable=False),
    Column("failed", Number, nullable=False),
    sqlite_with_rowid=False,
)

#: Networks that are flagged on a host.
egress = Table(
    "egress",
    metadata,
    Column("prefix", String, primary_key=True),
    Column("host", Number, primary_key=True, autoincrement=False),
    Column("until", Double, nullable=False),
    Column("why", Text, nullable=False),
    sqlite_with_rowid=False,
)

#: The append-only audit log of operator actions that don't belong to a single task.
acts = Table(
    "acts",
    metadata,
    Column("n", Number, primary_key=True),
    Column("at", Double, nullable=False),
    Column("who", String, nullable=False),
    #: The action, such as paused, resumed or quarantined.
    Column("act", String, nullable=False),
    #: The target of the action.
    Column("subject", Text, nullable=False),
    Column("why", Text, nullable=False),
)

# ── counters and statistics ───────────────────────────────────────────────────────────────────────────────────────

#: Named sequences, such as the last fence, event and task number.
counters = Table(
    "counters",
    metadata,
    Column("name", String, primary_key=True),
    Column("value", Number, nullable=False),
    sqlite_with_rowid=False,
)

status_counts = Table(
    "status_counts",
    metadata,
    Column("status", String, primary_key=True),
    Column("tasks", Number, nullable=False),
    sqlite_with_rowid=False,
)

job_counts = Table(
    "job_counts",
    metadata,
    Column("job", Number, primary_key=True),
    Column("status", String, primary_key=True),
    Column("tasks", Number, nullable=False),
    #: The uncompressed size of these tasks' results. NULL if an earlier release archived some of them. In the row of
    #: pending tasks, it is the size of all the job's tasks themselves.
    Column("result_bytes", Number),
    #: When the count last changed.
    Column("changed_at", Double),
    sqlite_with_rowid=False,
)

#: Job progress over time, numbered from 1 (``progress``).
job_samples = Table(
    "job_samples",
    metadata,
    Column("job", Number, primary_key=True, autoincrement=False),
    Column("n", Number, primary_key=True, autoincrement=False),
    Column("at", Double, nullable=False),
    Column("total", Number, nullable=False),
    Column("ended", Number, nullable=False),
    Column("failed", Number, nullable=False),
    sqlite_with_rowid=False,
)

#: A histogram of task durations per kind, with the buckets of ``rendezvous.ledger.policy.leases``.
durations = Table(
    "durations",
    metadata,
    Column("kind", String, primary_key=True),
    Column("bucket", Integer, primary_key=True),
    Column("samples", Number, nullable=False),
    sqlite_with_rowid=False,
)

#: No longer read. Earlier releases stored the last writing connection in its single row.
last_writer = Table(
    "last_writer",
    metadata,
    Column("n", Integer, primary_key=True, autoincrement=False),
    Column("holder", Number, nullable=False),
)

#: A single row that identifies the swarm that owns a shared ledger (``cluster.registry``).
founding = Table(
    "founding",
    metadata,
    Column("n", Integer, primary_key=True, autoincrement=False),
    Column("key_id", String, nullable=False),
    Column("network_id", String, nullable=False),
)

#: The roots that share the ledger. ``seen_at`` uses the database's clock, so the roots' clocks may differ.
roots = Table(
    "roots",
    metadata,
    Column("id", String, primary_key=True),
    Column("door", String, nullable=False),
    #: The peer whose gossip workers trust, or NULL if the root runs without a peer.
    Column("peer_id", String),
    #: JSON: the peer IDs of the Kubo nodes that store its blocks. Empty if it uses its data directory.
    Column("stores", Text, nullable=False),
    Column("seen_at", Double, nullable=False),
)

# ── workers and credentials ───────────────────────────────────────────────────────────────────────────────────────

workers = Table(
    "workers",
    metadata,
    Column("n", Number, primary_key=True),
    Column("address", String, nullable=False),
    Column("instance", String, nullable=False),
    #: JSON: the boot IDs from its full polls, newest first. Leases belong to the newest.
    Column("boots", Text, nullable=False),
    #: The status saved by the API server. NULL before the first report and after removal.
    Column("payout", String),
    Column("peer_id", String),
    Column("boot", String),
    Column("hello", Text),
    Column("stats", Text),
    Column("seen_at", Double),
    #: The number of tasks it may hold at once. NULL means the newcomer budget.
    Column("budget", Integer),
    #: 1 once any of its results has been accepted.
    Column("accepted", Integer),
    #: The network from which it last connected.
    Column("prefix", String),
    #: JSON: ``swarm.wire.SigningKey``.
    Column("signing_key", Text),
    #: The number of consecutive spot checks passed.
    Column("found_right", Integer),
    #: The name that its owner has given with ``--credit``.
    Column("credit_name", String),
    Index("workers_by_identity", "address", "instance", unique=True),
)

#: The tasks that each worker has completed on each day since 1970 (``ledger.credit``).
credit_totals = Table(
    "credits",
    metadata,
    Column("worker", Number, primary_key=True),
    Column("day", Integer, primary_key=True),
    Column("tasks", Number, nullable=False),
    Column("time_s", Double, nullable=False),
    sqlite_with_rowid=False,
)

#: The names that the public page omits, in the form of ``str.casefold``.
hidden_names = Table("hidden_names", metadata, Column("name", String, primary_key=True), sqlite_with_rowid=False)

api_keys = Table(
    "api_keys",
    metadata,
    Column("digest", LargeBinary, primary_key=True),
    Column("role", String, nullable=False),
    Column("owner", String, nullable=False),
    Column("instance", String),
    Column("payout", String),
    Column("created_at", Double, nullable=False),
    Column("revoked_at", Double),
    Index("api_keys_of_owner", "owner", "role"),
)

#: Owners whose keys were revoked. A revoked worker address can't enrol again.
revocations = Table(
    "revocations",
    metadata,
    Column("owner", String, primary_key=True),
    Column("who", String, nullable=False),
    Column("why", Text, nullable=False),
    Column("at", Double, nullable=False),
    sqlite_with_rowid=False,
)

invites = Table(
    "invites",
    metadata,
    Column("digest", LargeBinary, primary_key=True),
    Column("uses_left", Integer, nullable=False),  # negative while the invite is suspended (``ledger.suspension``)
    Column("expires_at", Double, nullable=False),
)

#: The workers that each invite has admitted. They may enrol again in case the response was lost.
invited = Table(
    "invited",
    metadata,
    Column("digest", LargeBinary, primary_key=True),
    Column("address", String, primary_key=True),
    Column("instance", String, primary_key=True),
)

#: Single-use invites that confer trust (``ledger.trust``). A used one stays for as long as its worker is trusted.
trusted_invites = Table(
    "trusted_invites",
    metadata,
    Column("digest", LargeBinary, primary_key=True),
    Column("expires_at", Double, nullable=False),
    Column("address", String),
)

#: Used enrolment challenges (valid once per address), dashboard login links (valid once; ``accounts.LOGIN``) and logins
#: that have ended (``accounts.LOGOUT``).
challenges = Table(
    "challenges",
    metadata,
    Column("challenge", String, primary_key=True),
    Column("address", String, primary_key=True),
    Column("at", Double, nullable=False),
    Index("challenges_by_age", "at"),
)

idempotency = Table(
    "idempotency",
    metadata,
    Column("owner", String, primary_key=True),
    Column("key", String, primary_key=True),
    Column("body_digest", LargeBinary, nullable=False),
    Column("answer", Text, nullable=False),
    Column("at", Double, nullable=False),
    Index("idempotency_by_age", "at"),
)
