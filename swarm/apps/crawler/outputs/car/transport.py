"""An archive behind the read-only part of a root's API, so that the ordinary client can read it."""

from __future__ import annotations

import functools
from collections.abc import Iterator
from http import HTTPStatus

import httpx
import msgspec
import orjson

from swarm.apps.crawler.outputs.car.layout import PART_TASKS
from swarm.apps.crawler.outputs.car.reader import Archive
from swarm.apps.crawler.outputs.car.repeats import ArchiveContentReader
from swarm.client.client import Client
from swarm.client.connection import PAGE_SIZE
from swarm.client.content import BATCH_BYTES
from swarm.ipfs.car import encode_car
from swarm.model import Cid, RefusalCode
from swarm.protocol.archives import ArchivedTask, ArchivePage
from swarm.wire import DEFAULT_TIER, ErrorBody, FieldsView, Page, TaskView, decode, encode


def connect_archive(archive: Archive) -> Client:
    """Return a client whose only job is the archived one, under any ID. It makes no network requests itself."""
    client = Client("http://archive.invalid", "none", transport=_ArchiveTransport(archive))
    client._reader = ArchiveContentReader(client._connection)
    return client


class _ArchiveTransport(httpx.BaseTransport):
    def __init__(self, archive: Archive) -> None:
        self._archive = archive
        self._job = archive.job
        self._read_tasks = functools.lru_cache(maxsize=1)(archive.read_tasks)

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        start = int(request.url.params.get("cursor", 0))
        match request.method, *request.url.path.removeprefix("/v1/").split("/", 2):
            case "GET", "content", *cid:
                return _send(self._archive.read_block("/".join(cid)))
            case "POST", "contents":
                blocks = self._read_blocks(orjson.loads(request.read())["cids"])
                return _send(b"".join(encode_car(blocks)))
            case "GET", "jobs", _:
                return _respond(self._job)
            case "GET", "jobs", _, "results":
                return _respond(Page(*self._list_tasks(start)))
            case "GET", "jobs", _, "archive":
                tasks, following = self._list_tasks(start)
                return _respond(ArchivePage(tasks, following, None if following else self._archive.summary))
            case method, "jobs", _, "fields":
                if method == "POST":  # warnings are accepted only for the life of this client
                    accepted = orjson.loads(request.read())["fields"]
                    warnings = tuple(warning for warning in self._job.warnings if warning.field not in accepted)
                    self._job = msgspec.structs.replace(self._job, warnings=warnings)
                return _respond(FieldsView(self._job.id, warnings=self._job.warnings, repairs=self._job.repairs))
            case "GET", "tasks":
                tasks, following = self._list_tasks(start)
                return _respond(Page(tuple(self._describe(bytes(task)) for task in tasks), following))
            case "GET", "tasks", task:
                lines = (line for part in self._archive.task_lists for line in self._read_tasks(part))
                if view := next((view for view in map(self._describe, lines) if view.id == task), None):
                    return _respond(view)
        error = ErrorBody(RefusalCode.NOT_FOUND, f"{self._archive.name} does not have {request.url.path}")
        return httpx.Response(HTTPStatus.NOT_FOUND, content=encode({"error": error}))

    def _read_blocks(self, cids: list[Cid]) -> Iterator[tuple[Cid, bytes]]:
        size_bytes = 0
        for cid in dict.fromkeys(cids):
            block = self._archive.read_block(cid)
            yield cid, block
            if (size_bytes := size_bytes + len(block)) >= BATCH_BYTES:  # the client requests the rest
                return

    def _list_tasks(self, start: int) -> tuple[tuple[msgspec.Raw, ...], str | None]:
        """Return the page that starts with a task's number, and the next cursor. A page ends with its part."""
        if start >= self._job.total:
            return (), None
        part, offset = divmod(start, PART_TASKS)
        lines = self._read_tasks(self._archive.task_lists[part])[offset : offset + PAGE_SIZE]
        end = start + len(lines)
        return tuple(map(msgspec.Raw, lines)), str(end) if end < self._job.total else None

    def _describe(self, line: bytes) -> TaskView:
        """Return a task's view. Fields that an archive does not keep are blank."""
        task = decode(line, ArchivedTask)
        return TaskView(
            id=task.task,
            job=self._job.id,
            owner="",
            kind=task.kind,
            urls=task.urls,
            host="",
            status=task.status,
            priority=0,
            tier=DEFAULT_TIER,
            created_at=self._job.created_at,
            spec=msgspec.to_builtins(task.spec),
            meta=task.meta,
        )


def _respond(data: object) -> httpx.Response:
    return _send(encode({"data": data}))


def _send(body: bytes) -> httpx.Response:
    """Stream a body, so that it is freed once it has been read. Responses wait for the garbage collector."""
    return httpx.Response(HTTPStatus.OK, content=iter([body]))
