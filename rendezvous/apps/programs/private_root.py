"""What a private root does for its hub. Hosts get a server of their own, which has only the routes that they need."""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
from collections.abc import AsyncIterator, Callable
from http import HTTPStatus
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

from aiohttp import web
from aiohttp.typedefs import Handler

from rendezvous import root
from rendezvous.api.app import build_app
from rendezvous.api.http.auth import bearer
from rendezvous.api.http.protocol import ApiRunner
from rendezvous.api.http.request import Caller, Route
from rendezvous.api.ipfs_access import serve_ipfs_rpc
from rendezvous.apps.functions.ledger.code_senders import AllowCode
from rendezvous.apps.programs.private_files import FileRoutes
from rendezvous.apps.table import APPLICATIONS
from rendezvous.fleet.worker import Worker
from rendezvous.ledger.jobs.open_jobs import CloseJob
from rendezvous.ledger.models.admin_ops import RevokeLeases
from rendezvous.ledger.models.ops import Cancel
from rendezvous.ledger.reader import LedgerReader
from rendezvous.settings import RootSettings
from rendezvous.store.private_blocks import open_private_blocks
from rendezvous.wiring import OPERATOR, is_worker, new_trusted_invite
from swarm.apps.programs.hosts.agent import ROOT_URL
from swarm.apps.programs.hosts.hub import Hub
from swarm.apps.programs.hosts.uplink import Upload
from swarm.apps.programs.private_directories import INPUTS
from swarm.model import JobId, Role
from swarm.protocol.identity import is_locked
from swarm.protocol.signing import JoinLink, format_join_link
from swarm.system.downloads.errors import DownloadUnavailable
from swarm.system.net.bind import Bind
from swarm.system.process.logs import configure

#: Beside those for workers alone, a worker needs these routes.
_COMMON_PATHS: Final = ("/settings", "/v1/proof", "/v1/enrolments", "/v1/uploads/{id}")
#: With these, a worker could make the root contact an address of its choice.
_OUTGOING_PATHS: Final = ("/v1/peer", "/v1/robots", "/v1/tasks/{id}/session")
#: These return any result by its CID, such as a file that an added host has written.
_READING_PATHS: Final = ("/api/v0/cat", "/api/v0/block/get")
#: A worker's first start may compile all of its modules on a slow disk.
_INVITE_S: Final = 3600.0
_LOOPBACK_PREFIXES: Final = ("/ip4/127.", "/ip6/::1/")
_UNLOCK_INTERVAL_S: Final = 0.05
#: A program's unfinished jobs are among its latest.
_RECENT_JOBS: Final = 100
_PIECE_BYTES: Final = 256 * 1024


class AddedHosts(NamedTuple):
    """The socket to which the hub forwards the connections of added hosts, their label, and their workers."""

    socket: str
    label: str
    workers: set[str]

    def has_sent(self, request: web.Request) -> bool:
        return bool(request.get_extra_info("sockname") == self.socket)


class HostsApi:
    """The root's side of ``swarm.apps.programs.hosts.connection.Root``."""

    def __init__(self, resources: root.RootResources) -> None:
        self.login: Final = {"url": resources.settings.local_url, "key": str(resources.directory.operator_key())}
        self._server: Final = resources.server
        self._key_id: Final = resources.charter.key_id

    async def invite(self) -> str:
        secret, operation = new_trusted_invite(expires_in_s=_INVITE_S)
        await self._server.ledger.call(operation)
        return format_join_link(JoinLink(url=ROOT_URL, invite=secret, key_id=self._key_id))

    def count_processes(self, label: str) -> int:
        worker = self._find(label)
        if worker is None or not self._server.fleet.is_live(worker) or worker.facts.resources is None:
            return 0
        return worker.facts.resources.cores

    def get_address(self, label: str) -> str:
        worker = self._find(label)
        return "" if worker is None else worker.ref.address

    def is_preparing(self, label: str) -> bool:
        worker = self._find(label)
        return worker is not None and bool(worker.preparations)

    async def count_tasks(self) -> dict[str, tuple[int, int]]:
        active = await self._server.ledger.read(LedgerReader.active_by_worker, brief=True)
        counts = {}
        for worker in self._server.fleet.all():
            for label in worker.facts.labels:
                counts[label] = active.get(worker.ref, 0), worker.stats.tasks_done
        return counts

    def list_addresses(self, label: str) -> list[str]:
        worker = self._find(label)
        addresses = () if worker is None or worker.hello is None else worker.hello.addrs
        return [address for address in addresses if not address.startswith(_LOOPBACK_PREFIXES)] or list(addresses)

    async def list_tasks(self, label: str) -> list[str]:
        worker = self._find(label)
        if worker is None:
            return []
        return [lease.task for lease in await self._server.ledger.read(lambda reader: reader.leases_of(worker.ref))]

    async def remove_worker(self, label: str) -> int:
        worker = self._find(label)
        if worker is None:
            return 0
        self._server.fleet.remove(worker.ref)
        leases = await self._server.ledger.read(lambda reader: reader.leases_of(worker.ref))
        if tasks := tuple(lease.task for lease in leases):
            await self._server.ledger.call(RevokeLeases(tasks=tasks, who=OPERATOR, why="its host was lost"))
        self._server.waker.wake_all()
        return worker.stats.tasks_done

    async def prepare(self) -> None:
        """Let the program send code, and cancel the calls that a killed program has left."""
        ledger = self._server.ledger
        ledger.sync_only_results()  # a power failure also ends the program, and --resume submits its calls again
        await ledger.call(AllowCode(owner=OPERATOR, who=OPERATOR))
        for job in await ledger.read(_list_unfinished):
            await ledger.call(CloseJob(job=job, owner=None))
            await ledger.call(Cancel(owner=None, who=OPERATOR, job=job))
        for worker in self._server.fleet.all():
            self._server.fleet.remove(worker.ref)

    def _find(self, label: str) -> Worker | None:
        return next((worker for worker in self._server.fleet.all() if label in worker.facts.labels), None)


async def serve_hub(
    data: Path, socket: str, hub: Hub, added: AddedHosts, *, on_ready: Callable[[HostsApi], None], stop: asyncio.Event
) -> None:
    """Run a root until ``stop`` is set. Its hosts reach it through Unix sockets."""
    started: list[HostsApi] = []

    @contextlib.asynccontextmanager
    async def serve_hosts(resources: root.RootResources) -> AsyncIterator[None]:
        api = HostsApi(resources)
        await api.prepare()
        resources.server.fleet.reserved_labels[added.label] = added.workers
        started.append(api)
        runner = ApiRunner(_build_app(resources, hub, added), access_log=None, shutdown_timeout=root.SHUTDOWN_TIMEOUT_S)
        await runner.setup()
        try:
            await web.UnixSite(runner, socket).start()
            await web.UnixSite(runner, added.socket).start()
            with open_private_blocks(data / INPUTS) as blocks:
                resources.server.inputs.private = blocks
                yield
        finally:
            resources.server.inputs.private = None
            await runner.cleanup()

    configure(level="error")
    while is_locked(data):  # noqa: ASYNC110 -- the previous program's root is still stopping
        await asyncio.sleep(_UNLOCK_INTERVAL_S)
    settings = RootSettings(
        data=data,
        bind=Bind(host="127.0.0.1", port=0),
        public_url=ROOT_URL,
        p2p=False,
        newcomer_budget=0,
        is_private=True,
    )
    await root.serve(settings, APPLICATIONS, ready=lambda _: on_ready(started[0]), stop=stop, beside=serve_hosts)


def is_for_hosts(route: Route) -> bool:
    is_for_workers = route.roles == {Role.WORKER} or route.path in _COMMON_PATHS
    return is_for_workers and not route.path.startswith(_OUTGOING_PATHS)


def _build_app(resources: root.RootResources, hub: Hub, added: AddedHosts) -> web.Application:
    async def list_wheels(request: web.Request) -> web.StreamResponse:
        if wheels := hub.list_wheels(request.match_info["name"]):
            return web.json_response(wheels)
        raise web.HTTPNotFound

    async def send_wheel(request: web.Request) -> web.StreamResponse:
        try:
            path = await hub.fetch_wheel(request.match_info["sha256"])
        except DownloadUnavailable:
            return web.Response(status=HTTPStatus.SERVICE_UNAVAILABLE)  # the API would turn an exception into 400
        if path is None:
            raise web.HTTPNotFound
        with path.open("rb") as file:
            return await _send_in_turn(request, file, hub.get_upload(request.query.get("label", "")))

    async def send_archive(request: web.Request) -> web.StreamResponse:
        if path := await hub.peers.fetch_archive(request.match_info["name"]):
            return web.FileResponse(path, headers={"Content-Type": "application/octet-stream"})
        raise web.HTTPNotFound

    @web.middleware
    async def pace_inputs(request: web.Request, handler: Handler) -> web.StreamResponse:
        if "block" in request.match_info:
            await hub.peers.admit_block(request.match_info["cid"])
        return await handler(request)

    @web.middleware
    async def identify_host(request: web.Request, handler: Handler) -> web.StreamResponse:
        if added.has_sent(request):
            caller = await server.keys.caller(bearer(request.headers.get("Authorization")))
            if isinstance(caller, Caller) and caller.worker is not None:
                added.workers.add(caller.worker.address)
        elif request.path in _READING_PATHS:
            raise web.HTTPNotFound
        return await handler(request)

    server = resources.server
    app = build_app(server, filter(is_for_hosts, server.routes))
    serve_ipfs_rpc(app, server, may_upload=is_worker(server.keys))
    app.router.add_get("/packages/{name}", list_wheels, allow_head=False)
    app.router.add_get("/wheels/{sha256}", send_wheel, allow_head=False)
    app.router.add_get("/archives/{name}", send_archive, allow_head=False)
    FileRoutes(server, hub, added.has_sent).add_to(app)
    app.middlewares.extend([identify_host, pace_inputs])
    return app


async def _send_in_turn(request: web.Request, file: BinaryIO, upload: Upload) -> web.StreamResponse:
    """Send a file from the requested offset to its end, whenever it is the host's turn."""
    size_bytes = file.seek(0, os.SEEK_END)
    wanted = re.fullmatch(r"bytes=(\d{1,15})-", request.headers.get("Range", ""))
    offset = int(wanted[1]) if wanted else 0
    if offset >= size_bytes:
        return web.Response(status=HTTPStatus.REQUESTED_RANGE_NOT_SATISFIABLE)
    response = web.StreamResponse()
    response.content_length = size_bytes - offset
    if offset:
        response.set_status(HTTPStatus.PARTIAL_CONTENT)
        response.headers["Content-Range"] = f"bytes {offset}-{size_bytes - 1}/{size_bytes}"
    file.seek(offset)
    with contextlib.suppress(ConnectionError):  # the host has gone
        await response.prepare(request)
        while piece := await asyncio.to_thread(file.read, _PIECE_BYTES):
            async with upload.take_turn(len(piece)):
                await response.write(piece)
    return response


def _list_unfinished(reader: LedgerReader) -> list[JobId]:
    return [job.id for job in reader.jobs(limit=_RECENT_JOBS).items if not job.done]
