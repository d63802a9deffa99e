"""A queue backed by a root's API: push submits, pop claims, ack completes and nack releases a task.

A requester or operator key pushes to, counts and exports a single job. A worker key consumes. Each pop is a poll for
one task, which the ledger grants as it would to any worker, subject to rate limits, tier and priority. Consumers store
their own results, so ``ack`` sends a manifest without content.

The ledger's rules apply: lease durations adapt to the task kind, a released task keeps its position, a failed task is
retried with backoff, and identical tasks within a job are deduplicated.
"""

from __future__ import annotations

import contextlib
import random
import threading
import uuid
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Any, Final

import msgspec
import trio

import swarm
from swarm.client.address import add_key_id, split_key_id
from swarm.client.client import Client
from swarm.client.http import NOT_A_ROOT, ApiHttp, decode_data
from swarm.content.manifest import Manifest, encode_manifest
from swarm.errors import ApiError, ApiUnreachable, ConfigurationError
from swarm.ipfs.cid import raw_cid
from swarm.model import Address, Refusal, RefusalCode, Status, TaskId
from swarm.protocol.identity import Identity, open_identity
from swarm.protocol.poll import Grant, Held, PollRequest, PollResponse
from swarm.protocol.signing import JoinLink, parse_join_link
from swarm.queue.port import Delivery, Gate, PollingQueue, QueueStats, as_task, export_line, lost
from swarm.system.net.certificates import trust_certificates
from swarm.system.net.plain_http import secure_url
from swarm.system.process.logs import configure_fallback
from swarm.wire import MAX_INLINE_MANIFEST_BYTES, Hello, NewTask, TaskView, encode
from swarm.worker.api.enrolment import Member
from swarm.worker.api.proxy import create_http_client
from swarm.worker.api.trust import RootTrust
from swarm.worker.leasing.lease_table import MAX_HELD
from swarm.worker.leasing.reports import STALE

TIMEOUT_S: Final = 30.0
#: Error codes that mean the delivery was lost. Any other error is raised.
_LOST: Final = STALE | {RefusalCode.WRONG_STATUS, RefusalCode.NOT_FOUND}


class _Consumer:
    """A minimal synchronous worker that holds up to ``MAX_HELD`` leases.

    It does not use the worker's state machine, which renews leases automatically and queues its reports. A delivery
    must expire unless it is extended, and ``ack`` must return the root's decision.
    """

    def __init__(self, http: ApiHttp, address: Address, hello: Hello) -> None:
        self._address: Final = address
        self._hello: Final = hello
        self._http: Final = http
        self._lock: Final = threading.Lock()
        self._boot: Final = uuid.uuid4().hex
        self._poll_number = 0
        self._leases: Final[dict[TaskId, Grant]] = {}
        #: Surplus grants, which the root resends after a lost response.
        self._ready: Final[list[Grant]] = []

    def close(self) -> None:
        """Close the connection. Unacknowledged leases are left to expire."""
        self._http.close()

    def take(self) -> Delivery | None:
        with self._lock:
            if not self._ready and len(self._leases) >= MAX_HELD:
                self._poll()  # find out which leases have expired
            if not self._ready and len(self._leases) < MAX_HELD:
                self._ready.extend(self._poll(want=1).grants)
            if not self._ready:
                return None
            grant = self._ready.pop(0)
            task = grant.task
            self._leases[task.id] = grant
        return Delivery(
            id=task.id,
            task=NewTask(kind=task.kind, urls=task.urls, spec=task.spec, meta=task.meta, max_run_s=task.max_run_s),
            deliveries=task.attempt,
            visible_s=grant.lease_s,
            token=str(grant.fence),
        )

    def renew(self, delivery: Delivery) -> Refusal | None:
        with self._lock:
            if self._fence_of(delivery) is None:
                return lost(delivery.id)
            response = self._poll(renew=delivery.id)
        return None if any(renewal.task == delivery.id for renewal in response.renewed) else lost(delivery.id)

    def complete(self, delivery: Delivery) -> Refusal | None:
        with self._lock:
            lease = self._leases.get(delivery.id)
        task = lease.task if lease is not None else delivery.task
        manifest = Manifest(task=delivery.id, worker=self._address, kind=task.kind, meta=task.meta)
        body = encode_manifest(manifest)
        if len(body) > MAX_INLINE_MANIFEST_BYTES:  # the ledger already has the task's meta
            body = encode_manifest(msgspec.structs.replace(manifest, meta={}))
        return self._report(delivery, "complete", {"cid": raw_cid(body), "manifest": body})

    def release(self, delivery: Delivery, reason: str | None) -> Refusal | None:
        """Release the task, or report a failure if there is a reason."""
        if reason is None:
            return self._report(delivery, "release", {})
        return self._report(delivery, "fail", {"reason": reason})

    def _fence_of(self, delivery: Delivery) -> int | None:
        lease = self._leases.get(delivery.id)
        return lease.fence if lease is not None and str(lease.fence) == delivery.token else None

    def _report(self, delivery: Delivery, action: str, fields: dict[str, Any]) -> Refusal | None:
        body = encode({"fence": int(delivery.token), **fields})
        response = self._post(f"/v1/tasks/{delivery.id}/{action}", body)
        with self._lock:
            if self._fence_of(delivery) is not None:
                del self._leases[delivery.id]
        return response if isinstance(response, Refusal) else None

    def _poll(self, *, want: int = 0, renew: TaskId | None = None) -> PollResponse:
        """Poll the root, listing every held lease so that the root leaves them in place."""
        self._poll_number += 1
        held = tuple(Held(task=task, fence=lease.fence, renew=task == renew) for task, lease in self._leases.items())
        request = PollRequest(boot=self._boot, n=self._poll_number, free=want, want=want, held=held, hello=self._hello)
        body = self._post("/v1/turns", encode(request))
        if isinstance(body, Refusal):
            return PollResponse(n=self._poll_number)
        response = decode_data(body, PollResponse)
        for task, lease in list(self._leases.items()):
            if lease.fence in response.lost or task in response.cancelled:
                del self._leases[task]
        return response

    def _post(self, path: str, body: bytes) -> bytes | Refusal:
        """Return the response body, or a ``Refusal`` if the lease was lost.

        Raises:
            ApiUnreachable: the root did not respond.
            ApiError: the root rejected the request for any other reason.
        """
        try:
            return self._http.send("POST", path, body=body)
        except ApiError as exc:
            if exc.code == NOT_A_ROOT:
                raise ApiUnreachable(self._http.url, str(exc)) from exc
            if exc.code not in _LOST:
                raise
            return Refusal(RefusalCode(exc.code), str(exc))


class ApiQueue(PollingQueue):
    """A ``Queue`` backed by a root. Create one with ``open_api_queue``.

    It holds its connections, and the lock on the worker directory, until it is closed.
    """

    def __init__(self, client: Client | None, consumer: _Consumer | None, *, url: str, name: str | None = None) -> None:
        self._client: Final = client
        self._consumer: Final = consumer
        self._name: Final = name
        self._gate = Gate(f"at {url}", release=self._close_resources)
        self._push_lock: Final = threading.Lock()
        #: The job that receives all tasks, created by the first push.
        self.job: str | None = None
        self._resources: Final = contextlib.ExitStack()

    def _close_resources(self) -> None:
        if self._client is not None:
            self._client.close()
        if self._consumer is not None:
            self._consumer.close()
        self._resources.close()

    def keep(self, resources: contextlib.ExitStack) -> None:
        """Take ownership of resources, and release them on ``close``."""
        self._resources.push(resources.pop_all())

    # Producer

    def _requester(self) -> Client:
        if self._client is None:
            raise ConfigurationError("this queue has no requester key", hint="to push, use open_queue(link, key=…)")
        return self._client

    def push(self, task: NewTask | str, *, task_id: TaskId | None = None) -> TaskId:
        """Submit a task. The root assigns its ID, and ``task_id`` serves as an idempotency key."""
        return self._submit([as_task(task)], token=task_id)[0]

    def batch_submit(self, tasks: Iterable[NewTask | str]) -> list[TaskId]:
        return self._submit((as_task(task) for task in tasks), token=None)

    def _submit(self, tasks: Iterable[NewTask], *, token: str | None) -> list[TaskId]:
        remaining = iter(tasks)
        first = next(remaining, None)
        if first is None:
            self._gate.check()
            return []
        with self._gate.call(), self._push_lock:  # concurrent first pushes would create two jobs
            client = self._requester()
            receipt = client.submit(chain([first], remaining), job=self.job, name=self._name, token=token)
            self.job = receipt.job
        return list(receipt.tasks)

    def stats(self) -> QueueStats:
        """Return the job's task counts. Tasks that are waiting for a retry count as pending."""
        with self._gate.call():
            client = self._requester()
            counts = {} if self.job is None else client.job(self.job).counts
        return QueueStats(
            pending=counts.get(Status.PENDING, 0) + counts.get(Status.WAITING, 0),
            in_flight=counts.get(Status.ACTIVE, 0),
            done=counts.get(Status.COMPLETED, 0),
            dead=counts.get(Status.FAILED, 0),
        )

    def export(self) -> Iterator[bytes]:
        views: list[TaskView] = []
        with self._gate.call():
            client = self._requester()
            for status in (Status.PENDING, Status.WAITING) if self.job is not None else ():
                views += client.tasks(job=self.job, status=status)
        views.sort(key=lambda view: -view.priority)
        return (export_line(view.id, _to_new_task(view)) for view in views)

    # Consumer

    def _worker(self) -> _Consumer:
        if self._consumer is None:
            raise ConfigurationError(
                "this queue has no worker keys", hint="to pop, use open_queue(link, worker=DIRECTORY)"
            )
        return self._consumer

    def _take(self) -> Delivery | None:
        with self._gate.call():
            return self._worker().take()

    def ack(self, delivery: Delivery) -> Refusal | None:
        with self._gate.call():
            return self._worker().complete(delivery)

    def nack(self, delivery: Delivery, *, reason: str | None = None) -> Refusal | None:
        with self._gate.call():
            return self._worker().release(delivery, reason)

    def extend(self, delivery: Delivery) -> Refusal | None:
        with self._gate.call():
            return self._worker().renew(delivery)


def _to_new_task(view: TaskView) -> NewTask:
    return NewTask(
        kind=view.kind,
        urls=view.urls,
        spec=view.spec,
        meta=view.meta,
        priority=view.priority,
        tier=view.tier,
        requires=view.requires,
        reward_wei=view.reward_wei,
        max_attempts=view.max_attempts,
    )


def open_api_queue(
    location: str, *, key: str | None, worker: Path | None, kinds: Sequence[str], name: str | None = None
) -> ApiQueue:
    """Open a queue backed by a root.

    Enrolment runs its own trio loop, so do not call this from a thread that is running one.

    Args:
        location: the root's URL or a join link. To only push to a root with its own certificate, use
            ``URL#KEYID``.
        key: a requester or operator key, required to push.
        worker: the directory for the worker's keys, required to pop. It is created if necessary.
        kinds: the task kinds to pop.
        name: the name of the job that receives pushed tasks.

    Raises:
        ConfigurationError: neither ``key`` nor ``worker`` was given, or another process is using the directory.
        ApiUnreachable: the worker needs to enrol or replace its key, and the root is unavailable.
        ApiError: the swarm does not admit this worker.
        MalformedInput: the location is not a valid URL or join link.
    """
    configure_fallback("warning")
    link = parse_join_link(location)
    if key is None and worker is None:
        raise ConfigurationError(
            "a queue backed by a root needs a key", hint="pass key=… to push, worker=DIRECTORY to pop, or both"
        )
    # Beyond loopback, a plain link predates the root's own certificate.
    url = secure_url(link.url)
    key_id = link.key_id if link.self_certified or url != link.url else None
    with contextlib.ExitStack() as resources:
        consumer = None
        if worker is not None:
            identity = resources.enter_context(open_identity(worker))
            hello = Hello(version=swarm.__version__, kinds=dict.fromkeys(kinds, "1"))
            worker_url, api_key = trio.run(partial(_join, link, identity, hello, worker))
            http = ApiHttp(worker_url, api_key, timeout_s=TIMEOUT_S, hint=None)
            consumer = _Consumer(http, identity.address, hello)
            key_id = key_id or split_key_id(worker_url)[1]
        client = Client(add_key_id(url, key_id), key) if key is not None else None
        queue = ApiQueue(client, consumer, url=link.url, name=name)
        queue.keep(resources)
    return queue


async def _join(link: JoinLink, identity: Identity, hello: Hello, directory: Path) -> tuple[str, str]:
    """Enrol if necessary, and return the root's URL and the worker's API key."""
    trust = RootTrust(trust_certificates())
    async with create_http_client(trust) as http:
        member = Member(
            link,
            identity,
            hello,
            directory=directory,
            payout=identity.address,
            http=http,
            rng=random.Random(),  # noqa: S311 -- only used for jitter
            trust=trust,
        )
        await member.join()
        await member.ensure_valid_key()
        return add_key_id(member.url, trust.key_id), member.api_key
