"""The background service that writes finished runs of schedules to their outputs.

Every root runs it, and the ledger gives each delivery to one root at a time. The rows are written by a child process
with the exporter of ``swarm results -o``, so that neither formatting nor a slow destination blocks the root. The child
reads them from a private API server that shows only what the schedule's owner may see.
"""

from __future__ import annotations

import asyncio
import contextlib
import hmac
import os
import secrets
import shutil
import sys
from collections.abc import AsyncIterator, Iterator
from functools import partial
from pathlib import Path
from typing import Final

import attrs
import structlog
from aiohttp import web

import swarm
from rendezvous.alerts.watch import DELIVERY_FAILED, DELIVERY_INCOMPLETE
from rendezvous.api.app import build_app
from rendezvous.api.http.auth import Keys, digest_of, new_key
from rendezvous.api.http.request import Caller
from rendezvous.api.resources import ApiServer
from rendezvous.apps.crawler.outputs import prepare_output
from rendezvous.apps.crawler.services import CrawlerServices
from rendezvous.ledger.jobs.deliveries import LEASE_S, ClaimDelivery, Delivery, FinishDelivery, RenewDelivery
from rendezvous.ledger.reader import LedgerReader
from swarm.errors import MalformedInput, SwarmError
from swarm.model import Refusal, RefusalCode, Role
from swarm.protocol.deliveries import DeliveryState, DeliveryView, ExportRequest
from swarm.wire import decode, encode

log = structlog.get_logger()

POLL_S: Final = 2.0
#: Several exports run at once, so that one slow destination does not delay the others.
MAX_EXPORTS: Final = 4
#: An export that takes longer is assumed to hang, and is retried.
EXPORT_TIMEOUT_S: Final = 6 * 3600.0
#: -P keeps the current directory off ``sys.path``.
_COMMAND: Final = (sys.executable, "-P", "-m", "swarm.cli.crawling.export_process")
_HINTS: Final = {
    DeliveryState.FAILED: "fix the cause; the root keeps retrying, or retry now: swarm schedule deliver {run}",
    DeliveryState.DELIVERED: "if the site has outgrown the limit, add the schedule again with a higher --max-pages",
    DeliveryState.INCOMPLETE: "inspect it: swarm results {job} --failed; once fixed: swarm schedule deliver {run}",
    DeliveryState.WITHHELD: "check the rows: swarm results {job}; to write them: swarm schedule deliver {run} --force",
}


class Deliverer:
    """A service that delivers runs, and raises alerts about those that are missing from their outputs.

    Args:
        server: The root's API server.
        directory: A directory for temporary files. Its contents are deleted.
    """

    def __init__(self, server: ApiServer, directory: Path) -> None:
        self._server: Final = server
        self._ledger: Final = server.ledger
        self._directory: Final = directory
        self._wakeup: Final = asyncio.Event()
        self._active = 0

    async def run(self) -> None:
        """Deliver runs until cancelled."""
        await asyncio.to_thread(shutil.rmtree, self._directory, ignore_errors=True)
        async with asyncio.TaskGroup() as group:
            while True:
                self._wakeup.clear()
                with _log_errors():
                    await self._start_ready(group)
                    await self._update_alerts()
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(POLL_S):
                        await self._wakeup.wait()

    async def _start_ready(self, group: asyncio.TaskGroup) -> None:
        query = partial(LedgerReader.list_ready_deliveries, now=self._ledger.now(), limit=MAX_EXPORTS - self._active)
        for job in await self._ledger.read(query):
            claim = ClaimDelivery(job=job, lease=secrets.token_hex(16))
            if delivery := await self._ledger.call(claim):
                self._active += 1
                group.create_task(self._deliver(claim, delivery))

    async def _deliver(self, claim: ClaimDelivery, delivery: Delivery) -> None:
        """Make one attempt, and abandon it as soon as its lease cannot be renewed."""
        with _log_errors():
            async with asyncio.TaskGroup() as group:
                attempt = group.create_task(self._attempt(delivery))
                while not (await asyncio.wait([attempt], timeout=LEASE_S / 3))[0]:
                    if not await self._renew(claim):
                        attempt.cancel()
            if not attempt.cancelled():
                outcome = attempt.result()
                await self._ledger.call(FinishDelivery(job=claim.job, lease=claim.lease, outcome=outcome))
                schedule = f"{delivery.owner}/{delivery.schedule}"
                log.info("delivery_attempted", schedule=schedule, job=delivery.job, outcome=outcome.summary)
        self._active -= 1
        self._wakeup.set()

    async def _renew(self, claim: ClaimDelivery) -> bool:
        try:
            async with asyncio.timeout(LEASE_S / 3):
                return await self._ledger.call(RenewDelivery(job=claim.job, lease=claim.lease))
        except (SwarmError, TimeoutError):  # the ledger logs the outage itself
            return False

    async def _attempt(self, delivery: Delivery) -> DeliveryView:
        name = delivery.output.location
        outcome = partial(DeliveryView, location=name)
        if delivery.job is None:
            return outcome(state=DeliveryState.WITHHELD, detail="the job was deleted")
        if delivery.is_superseded and not delivery.is_forced:
            return outcome(state=DeliveryState.SUPERSEDED, detail=f"{name} already has a later run")
        allowed = self._server.apps.get(CrawlerServices).allowed_outputs
        try:
            output = await asyncio.to_thread(prepare_output, allowed, delivery.output, owner=delivery.owner)
            async with asyncio.timeout(EXPORT_TIMEOUT_S), _serve_owner(self._server, delivery.owner) as (url, key):
                request = ExportRequest(
                    url=url,
                    key=key,
                    job=delivery.job,
                    output=output,
                    name=name,
                    force=delivery.is_forced,
                    is_truncated=delivery.is_truncated,
                )
                return await _run_export(request, self._directory / secrets.token_hex(8))
        except MalformedInput as exc:
            return outcome(state=DeliveryState.FAILED, detail=f"cannot write {name}: {exc}")
        except OSError as exc:
            reason = "timed out" if isinstance(exc, TimeoutError) else exc.strerror or exc
            return outcome(state=DeliveryState.FAILED, detail=f"cannot write {name}: {reason}")

    async def _update_alerts(self) -> None:
        alerts = self._server.alerts
        subjects: dict[str, list[str]] = {DELIVERY_FAILED: [], DELIVERY_INCOMPLETE: []}
        for problem in await self._ledger.read(LedgerReader.list_delivery_problems):
            state = problem.delivery.state
            code = DELIVERY_FAILED if state is DeliveryState.FAILED else DELIVERY_INCOMPLETE
            hint = _HINTS[state].format(job=problem.job, run=f"{problem.schedule} {problem.job}")
            alerts.begin(
                code, f"schedule {problem.schedule}: {problem.delivery.summary}", hint=hint, subject=problem.schedule
            )
            subjects[code].append(problem.schedule)
        for code, active in subjects.items():
            alerts.end_all_except(code, active)


@contextlib.contextmanager
def _log_errors() -> Iterator[None]:
    try:
        yield
    except SwarmError as exc:  # the ledger logs the outage itself
        log.debug("deliveries_postponed", reason=str(exc))
    except Exception:
        # Supervision boundary: one error must stop neither the root nor other deliveries.
        log.exception("deliveries_failed")


class _OwnerKey(Keys):
    """Authentication that accepts only one temporary key, which is never stored."""

    def __init__(self, server: ApiServer, caller: Caller) -> None:
        super().__init__(server.ledger, clock=server.clock)
        self._caller: Final = caller

    async def caller_by_digest(self, digest: bytes) -> Caller | Refusal:
        is_valid = hmac.compare_digest(digest, self._caller.digest)
        return self._caller if is_valid else Refusal(RefusalCode.UNAUTHORIZED, "unknown API key")

    async def find_digest(self, prefix: bytes) -> bytes | None:
        return self._caller.digest if self._caller.digest.startswith(prefix) else None


@contextlib.asynccontextmanager
async def _serve_owner(server: ApiServer, owner: str) -> AsyncIterator[tuple[str, str]]:
    """Serve the API on a free loopback port, and yield its URL and a key that acts as ``owner``.

    The public URL would not do: it may lead to another root, or need a proxy or a private CA.
    """
    key = new_key(Role.REQUESTER)
    keys = _OwnerKey(server, Caller(digest=digest_of(key), role=Role.REQUESTER, owner=owner))
    runner = web.AppRunner(build_app(attrs.evolve(server, keys=keys)), access_log=None, shutdown_timeout=1.0)
    await runner.setup()
    try:
        await web.TCPSite(runner, "127.0.0.1", 0).start()
        yield f"http://127.0.0.1:{runner.addresses[0][1]}", key
    finally:
        await runner.cleanup()


async def _run_export(request: ExportRequest, directory: Path) -> DeliveryView:
    """Run the export process, with its temporary files in ``directory``. It inherits ``AWS_*`` and ``PG*``.

    Raises:
        OSError: It could not be started, or crashed.
    """
    search_path = [str(Path(swarm.__file__).parent.parent), *filter(None, [os.environ.get("PYTHONPATH")])]
    process = await asyncio.create_subprocess_exec(
        *_COMMAND,
        str(os.getpid()),
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
        env=os.environ | {"PYTHONPATH": os.pathsep.join(search_path), "XDG_STATE_HOME": str(directory)},
        start_new_session=True,  # Ctrl-C stops the root, which then stops the export
    )
    try:
        response, _ = await process.communicate(encode(request))
    finally:
        await _stop(process)
        await asyncio.to_thread(shutil.rmtree, directory, ignore_errors=True)
    if process.returncode:
        raise ChildProcessError(f"the export process exited with code {process.returncode}; see the root's log")
    return decode(response, DeliveryView)


async def _stop(process: asyncio.subprocess.Process) -> None:
    """Let the process remove its partial file, or kill it if it is stuck."""
    for send_signal in (process.terminate, process.kill):
        with contextlib.suppress(ProcessLookupError, TimeoutError):
            send_signal()
            await asyncio.wait_for(process.wait(), 1.0)
