"""The root of a local swarm, which runs for as long as a program is connected (see ``swarm.protocol.membership``)."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import socket
import tempfile
from collections.abc import Iterable
from typing import Final

import msgspec

from rendezvous.api.operator.workers import sync_trusted_workers
from rendezvous.api.resources import ApiServer
from rendezvous.ledger.models.admin_ops import Pause, RevokeLeases
from rendezvous.ledger.policy.pauses import Scope, pauses_of
from rendezvous.ledger.policy.programs import LocalProgram
from rendezvous.ledger.reader import LedgerReader
from rendezvous.settings import RootSettings
from rendezvous.store.private_blocks import TransientBlocks
from rendezvous.wiring import OPERATOR
from swarm.errors import SwarmError
from swarm.model import JobId, TaskId
from swarm.protocol.agent import user_agent
from swarm.protocol.membership import JobRequest, JoinResponse, Program

#: After this time, a root that nobody uses is killed instead of stopping gracefully.
STOP_TIMEOUT_S: Final = 15


class ProgramServer:
    """The root's end of the programs' connections. The listening socket is its standard input."""

    def __init__(self, server: ApiServer, settings: RootSettings) -> None:
        self._server: Final = server
        self._programs: Final = server.ledger.programs
        self._ready_file: Final = settings.ready_file
        self._data: Final = settings.data
        self._starter: Program | None = None
        self._connections = 0
        self._listener: asyncio.Server | None = None
        #: Keeps a job or a worker's directory from being taken over while its last program is being removed.
        self._lock: Final = asyncio.Lock()

    async def start(self) -> None:
        """Accept programs, and stop the root when the last one has left."""
        listener = socket.socket(fileno=os.dup(0))
        with open(os.devnull) as null:  # noqa: ASYNC230 -- it does not block
            os.dup2(null.fileno(), 0)
        self._listener = await asyncio.start_unix_server(self._serve, sock=listener)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if self._server.is_stopping():  # the program starts the next root
            writer.close()
            return
        self._connections += 1
        member = None
        try:
            with contextlib.suppress(ConnectionError, msgspec.DecodeError):  # the program was killed
                program = msgspec.json.decode(await reader.readline(), type=Program)
                async with self._lock:
                    member, response = self._admit(program)
                await sync_trusted_workers(self._server)
                writer.write(msgspec.json.encode(response) + b"\n")
                async for line in reader:
                    async with self._lock:
                        answer = await self._answer(member, msgspec.json.decode(line, type=JobRequest))
                    writer.write(msgspec.json.encode(answer) + b"\n")
            if member is not None:
                await self._remove(member)
        finally:
            self._connections -= 1
            if not self._connections:
                self._stop(writer)
            writer.close()

    def _admit(self, program: Program) -> tuple[LocalProgram | None, JoinResponse]:
        starter = self._starter = self._starter or program
        if not program.workers:
            return None, JoinResponse()
        if program is not starter:
            if program.share or starter.share:
                return None, JoinResponse(conflict="--share needs the local swarm to itself")
            if program.proxies != starter.proxies:  # the root fetches robots.txt and logs in with its own environment
                return None, JoinResponse(conflict="its proxy variables differ from this program's")
            for services in self._server.apps:
                services.add_program(program)
            self._server.waker.wakes_all = True
        agent = user_agent(program.contact, role="root")
        member = LocalProgram(workers=program.workers, rate_per_s=program.rate_per_s, agent=agent)
        self._programs.connected += (member,)
        return member, JoinResponse()

    async def _answer(self, member: LocalProgram | None, request: JobRequest) -> bool:
        if not request.is_claim:
            return self._programs.is_running(request.job)
        self._server.waker.wake_all()
        if member is None or not self._programs.claim(member, request.job):
            return False
        if request.ends_with_program:
            await self._open_inputs(member, request.job)
        return True

    async def _open_inputs(self, member: LocalProgram, job: JobId) -> None:
        """Give a job a file for its inputs. The file has no name, so even a killed root leaves nothing behind."""
        transient = self._server.inputs.transient
        earlier = member.jobs & transient.keys()

        def list_ended(reader: LedgerReader) -> list[JobId]:
            return [one for one in earlier if (view := reader.job(one)) is None or view.done]

        await self._close_inputs(await self._server.ledger.read(list_ended))  # a program may open pools for ever
        if job not in transient:
            with contextlib.suppress(OSError):  # the store explains a full disk
                transient[job] = TransientBlocks(tempfile.TemporaryFile(buffering=0, dir=self._data))  # noqa: SIM115

    async def _close_inputs(self, jobs: Iterable[JobId]) -> None:
        for job in jobs:
            await asyncio.to_thread(self._server.inputs.transient.pop(job).close)

    async def _remove(self, member: LocalProgram) -> None:
        async with self._lock:
            self._programs.connected = tuple(other for other in self._programs.connected if other is not member)
            with contextlib.suppress(SwarmError):  # on a full disk, the next program pauses the jobs
                await self._pause_jobs(member)
                await self._release_tasks(member)
            await self._close_inputs(member.jobs & self._server.inputs.transient.keys())
        self._server.waker.wake_all()

    async def _pause_jobs(self, member: LocalProgram) -> None:
        def list_running(reader: LedgerReader) -> list[JobId]:
            paused = pauses_of(reader.pauses()).jobs
            views = (reader.job(job) for job in member.jobs if job not in paused)
            return [view.id for view in views if view is not None and not view.done]

        for job in await self._server.ledger.read(list_running):
            why = f"the command that ran this job was stopped; to resume: swarm watch {job}"
            if job in self._server.inputs.transient:  # only its own program could run it
                why = "the program that ran these calls has ended; run that program again"
            await self._server.ledger.call(Pause(scope=Scope.JOB, name=job, who=OPERATOR, why=why))

    async def _release_tasks(self, member: LocalProgram) -> None:
        """Take back the tasks of a killed program's workers, because other workers may resume its jobs."""

        def list_held(reader: LedgerReader) -> tuple[TaskId, ...]:
            workers = [worker for worker in reader.active_by_worker() if worker.address in member.workers]
            return tuple(lease.task for worker in workers for lease in reader.leases_of(worker))

        if tasks := await self._server.ledger.read(list_held):
            await self._server.ledger.call(RevokeLeases(tasks=tasks, who=OPERATOR, why="the worker's program ended"))

    def _stop(self, last: asyncio.StreamWriter) -> None:
        if self._ready_file is not None:
            self._ready_file.unlink(missing_ok=True)
        if self._listener is not None:
            self._listener.close()
        if not last.is_closing():
            last.write(b"\n")
            os.dup(last.get_extra_info("socket").fileno())  # left open, so that the program sees this process exit
        signal.alarm(STOP_TIMEOUT_S)
        self._server.stop()
