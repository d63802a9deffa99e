"""Import of tasks from Redis queues: ``swarm-root run --intake redis://…?queue=pages``.

Each message becomes exactly one task, even if the root is killed. A message is acknowledged only after its task is
committed, and a redelivery is recognised by an idempotency key derived from the message ID. Invalid messages become
dead letters in their queue, with the reason.

Intake pauses while the ledger has ``backlog`` queued tasks. Redis must be reachable at start-up; later outages are
retried.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import uuid
from collections import Counter
from collections.abc import AsyncIterator, Sequence
from typing import Final

import msgspec
import structlog

from rendezvous.alerts.watch import AlertMonitor
from rendezvous.api.families.steps import Families
from rendezvous.api.metrics import Metrics
from rendezvous.api.requester.submit import TASKS_PER_SLICE, check_reward, prepare
from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.models.admin_ops import SetAllowance
from rendezvous.ledger.models.ops import PreparedTask, Submit, SubmitResult
from rendezvous.wiring import OPERATOR
from swarm.errors import ConfigurationError, LedgerUnavailable, MalformedInput, QueueUnreachable
from swarm.model import Refusal, RefusalCode, Status
from swarm.queue.messages import parse_message
from swarm.queue.open import DEFAULT_NAME, QUEUE_OPTIONS, open_redis_queue, option
from swarm.queue.redis_link import RedisUrl, read_redis_url
from swarm.queue.redis_queue import MALFORMED, RawDelivery, RedisQueue
from swarm.system.process.settings import count, switch, text

log = structlog.get_logger()

#: Options accepted in an intake URL.
INTAKE_OPTIONS: Final = (*QUEUE_OPTIONS, "owner", "as", "dedupe", "backlog", "trust_all_workers")
#: Messages that are committed and acknowledged together.
BATCH_SIZE: Final = 256
#: The default number of queued tasks at which intake pauses.
DEFAULT_BACKLOG: Final = 10_000
#: The delivery limit is high because a crash is rarely caused by the message, unless it happens every time.
MAX_DELIVERIES: Final = 20
#: Backoff range for polling an empty queue.
MIN_POLL_S: Final = 0.01
MAX_POLL_S: Final = 0.2
#: Polling interval while the backlog is full.
BACKLOG_POLL_S: Final = 0.5
#: Backoff range while Redis or the ledger is unavailable.
MIN_RETRY_S: Final = 0.5
MAX_RETRY_S: Final = 5.0


class Intake:
    """A consumer that submits the messages of one queue to the ledger.

    The URL accepts these options in addition to the queue's own:

    - ``owner``: the owner of the tasks. The operator's tasks are not charged to an allowance.
    - ``as``: the job name and namespace of message IDs. Keep it when moving a queue to another Redis.
    - ``dedupe=off``: create a task for every message, even if it repeats an earlier one.
    - ``backlog``: the number of queued tasks at which intake pauses.
    - ``trust_all_workers=on``: give the keys in URLs to any worker.

    Args:
        url: The queue's URL.
        queue: The source of messages.
        ledger: The destination of tasks.
        metrics: Counts messages by outcome.
        families: Validates the tasks.
        network_id: The swarm's network ID, used to derive a job ID that is stable across restarts.
        paid: Whether the swarm can pay rewards.
        watch: Notified of dead letters and outages.
    """

    def __init__(
        self,
        url: RedisUrl,
        queue: RedisQueue,
        ledger: Ledger,
        metrics: Metrics,
        families: Families,
        *,
        network_id: str,
        paid: bool,
        watch: AlertMonitor | None,
    ) -> None:
        self._queue: Final = queue
        self._ledger: Final = ledger
        self._metrics: Final = metrics
        self._families: Final = families
        self._paid: Final = paid
        self._watch: Final = watch
        self._owner, self._name = _owner_and_name(url)
        self._needs_allowance = paid and self._owner != OPERATOR
        self._dedupe: Final = option(url, "dedupe", switch, True)
        self._backlog: Final = option(url, "backlog", count(1, 10_000_000), DEFAULT_BACKLOG)
        self._trust_all_workers: Final = option(url, "trust_all_workers", switch, False)
        #: The subject of alerts. It includes the server, because queue names are not unique across servers.
        self._subject: Final = f"{queue.name} of {queue.where.shown}"
        #: The number of damaged messages already reported.
        self._damaged = 0
        self.job: Final = str(uuid.uuid5(uuid.NAMESPACE_URL, f"swarm:{network_id}/{self._owner}/{self._name}"))
        #: The current error, or None while intake is working.
        self.error: str | None = None

    async def run(self) -> None:
        """Drain the queue until cancelled."""
        log.info("intake_started", queue=self._queue.name, address=self._queue.where.shown, job=self.job)
        delay_s = MIN_POLL_S
        while True:
            try:
                await self._open_allowance()
                delay_s = await self._import_batch(delay_s)
                self._report_recovery()
            except (QueueUnreachable, LedgerUnavailable, ConfigurationError) as exc:
                delay_s = min(MAX_RETRY_S, max(MIN_RETRY_S, delay_s * 2))
                self._report_outage(str(exc))
            await asyncio.sleep(delay_s)

    async def _open_allowance(self) -> None:
        """Give the owner an allowance of zero unless they have one, so that a name without a key is limited too."""
        if self._needs_allowance:
            await self._ledger.call(SetAllowance(owner=self._owner, amount_wei=0, relative=True))
            self._needs_allowance = False

    def _report_outage(self, error: str) -> None:
        if self.error is None:
            log.error("intake_waits", queue=self._queue.name, reason=error)
        self._set_error(error)

    def _set_error(self, error: str | None) -> None:
        self.error = error
        if self._watch is not None:
            self._watch.set_intake_error(self._subject, error)

    def _report_recovery(self) -> None:
        if self.error is not None:
            log.info("intake_recovered", queue=self._queue.name, after=self.error)
            self._set_error(None)

    async def _import_batch(self, delay_s: float) -> float:
        """Import one batch and return the delay before the next."""
        counts = await self._ledger.read(lambda reader: reader.counts())
        capacity = self._backlog - counts[Status.PENDING] - counts[Status.WAITING]
        if capacity <= 0:
            return BACKLOG_POLL_S
        async with self._receive(min(capacity, BATCH_SIZE)) as deliveries:
            damaged, self._damaged = self._queue.damaged - self._damaged, self._queue.damaged
            self._count("dead", damaged)
            if not deliveries:
                return min(MAX_POLL_S, max(MIN_POLL_S, delay_s * 2))
            await self._submit(deliveries)
        return 0.0

    @contextlib.asynccontextmanager
    async def _receive(self, limit: int) -> AsyncIterator[list[RawDelivery]]:
        """Receive messages. On error or cancellation, return them to the queue without counting the delivery."""
        receiving = asyncio.ensure_future(asyncio.to_thread(self._queue.take_raw, limit))
        deliveries: list[RawDelivery] = []
        done = False
        try:
            deliveries = await asyncio.shield(receiving)
            yield deliveries
            done = True
        finally:
            if not done:
                with contextlib.suppress(QueueUnreachable, ConfigurationError):  # they will be redelivered anyway
                    deliveries = await receiving
                    await asyncio.to_thread(self._queue.nack_all, deliveries)

    async def _submit(self, deliveries: Sequence[RawDelivery]) -> None:
        """Submit messages as tasks and acknowledge them after the commit.

        Raises:
            LedgerUnavailable: Nothing was acknowledged.
            QueueUnreachable: Tasks may have been committed. Their messages are deduplicated on redelivery.
            ConfigurationError: The owner has reached its storage limit. Nothing was acknowledged.
        """
        rejected: list[tuple[RawDelivery, str]] = []
        ops: list[tuple[RawDelivery, Submit]] = []
        for number, delivery in enumerate(deliveries, 1):
            op = self._parse(delivery)
            if isinstance(op, Submit):
                ops.append((delivery, op))
            else:
                rejected.append((delivery, op))
            if number % TASKS_PER_SLICE == 0:
                await asyncio.sleep(0)
        results: list[SubmitResult | Refusal] = await asyncio.gather(*(self._ledger.call(op) for _, op in ops))
        done: list[RawDelivery] = []
        outcomes: Counter[str] = Counter()
        for (delivery, _), result in zip(ops, results, strict=True):
            if isinstance(result, Refusal):
                if result.code is RefusalCode.STORAGE_LIMIT_EXCEEDED:
                    raise ConfigurationError(f"{self._owner}: {result.message}")
                rejected.append((delivery, f"{result.code}: {result.message}"))
                continue
            done.append(delivery)
            outcomes["created" if result.tasks[0][1] else "duplicate"] += 1
        await asyncio.to_thread(self._queue.ack_all, done)
        for delivery, reason in rejected:
            await asyncio.to_thread(self._queue.bury, delivery, reason)
            outcomes["dead"] += 1
        for outcome, messages in outcomes.items():
            self._count(outcome, messages)

    def _count(self, outcome: str, messages: int) -> None:
        if not messages:
            return
        self._metrics.count("swarm_intake_total", messages, outcome=outcome)
        if outcome == "dead" and self._watch is not None:
            self._watch.count_dead(self._subject, messages)

    def _parse(self, delivery: RawDelivery) -> Submit | str:
        """Convert a message to a submission, or return the reason why it is invalid."""
        try:
            message = parse_message(delivery.message, kind=self._queue.kind)
        except MalformedInput as exc:
            return f"{MALFORMED}: {exc}"
        task: PreparedTask | Refusal = prepare(message.task, self._families, job=self.job)
        if not isinstance(task, Refusal):
            task = check_reward(task, paid=self._paid) or task
        if isinstance(task, Refusal):
            return f"{task.code}: {task.message}"
        message_id = message.id or delivery.id
        if not self._dedupe and message.task.dedupe is None:
            task = msgspec.structs.replace(task, dedupe_key=f"message:{message_id}", former_key=None)
        key = hashlib.sha256(f"{self._name}\0{message_id}".encode()).hexdigest()
        return Submit(
            owner=self._owner,
            job=self.job,
            job_named=False,
            name=self._name[:64],
            tasks=(task,),
            trust_all_workers=self._trust_all_workers,
            idempotency_key=f"intake:{key}",
            body_digest=hashlib.sha256(delivery.message).digest(),
        )


@contextlib.asynccontextmanager
async def open_intakes(
    locations: Sequence[str],
    ledger: Ledger,
    metrics: Metrics,
    families: Families,
    *,
    network_id: str,
    paid: bool,
    watch: AlertMonitor | None = None,
) -> AsyncIterator[list[Intake]]:
    """Open an ``Intake`` for each URL.

    The caller starts ``Intake.run`` and must cancel it before leaving the context, which closes the connections.

    Raises:
        QueueUnreachable: A Redis server is unreachable. There is no fallback queue.
        ConfigurationError: A URL is invalid, or two queues have the same owner and name.
    """
    with contextlib.ExitStack() as stack:
        intakes: list[Intake] = []
        for url in _check_unique_names([read_redis_url(location, known=INTAKE_OPTIONS) for location in locations]):
            url.options.setdefault("deliveries", str(MAX_DELIVERIES))
            queue = stack.enter_context(await asyncio.to_thread(open_redis_queue, url))
            intakes.append(Intake(url, queue, ledger, metrics, families, network_id=network_id, paid=paid, watch=watch))
        yield intakes


def _owner_and_name(url: RedisUrl) -> tuple[str, str]:
    name = option(url, "as", text, None) or option(url, "queue", text, DEFAULT_NAME)
    return option(url, "owner", text, OPERATOR), name


def _check_unique_names(urls: Sequence[RedisUrl]) -> Sequence[RedisUrl]:
    """Reject different queues with the same owner and name, because their message IDs could collide."""
    seen: dict[tuple[str, str], tuple[str, str]] = {}
    for url in urls:
        location = (url.shown, option(url, "queue", text, DEFAULT_NAME))
        first = seen.setdefault(_owner_and_name(url), location)
        if first != location:
            name = _owner_and_name(url)[1]
            raise ConfigurationError(
                f"two intakes are named {name}: {first[0]} and {url.shown}",
                hint=f"rename one of them, for example with &as={name}-2",
            )
    return urls
