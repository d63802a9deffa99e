"""The local swarm as a second place for calls that turn out to need a variable which stays on this machine."""

from __future__ import annotations

import functools
import itertools
import os
import shutil
import tempfile
import threading
import weakref
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Final

import attrs

from swarm.content.call_values import InputFile
from swarm.dropin.calls import Call, Context, Receiver
from swarm.dropin.groups import Scheduler
from swarm.dropin.notices import NOTICES
from swarm.dropin.parts import Part
from swarm.dropin.places import ThisMachine
from swarm.dropin.routes import SentPickledRoute
from swarm.dropin.settings import pickle_variables
from swarm.jobs.runner import Run
from swarm.pool.executor import close_in_process

__all__: list[str] = []


class LocalFallback:
    """The runner of such calls. They keep their pickles, because the program may have changed their arguments since.

    Args:
        local: It is created with the pool, so that a fork has the right globals. It has no root until it is needed.
        start: Starts a job on a place.
    """

    def __init__(self, local: ThisMachine, start: Callable[[ThisMachine], tuple[Scheduler, Run]]) -> None:
        self._local: Final = local
        self._start: Final = start
        self._lock: Final = threading.Lock()
        self._job: tuple[Scheduler, Run] | None = None
        self._directory: Final = Path(tempfile.mkdtemp(prefix="swarm-pickles-"))
        self._numbers: Final = itertools.count()
        self._copies: Final[weakref.WeakKeyDictionary[Part, Path]] = weakref.WeakKeyDictionary()
        self._uploads: Final[weakref.WeakKeyDictionary[Part, Part]] = weakref.WeakKeyDictionary()
        self._convert: Final = functools.lru_cache(maxsize=16)(self._convert_context)

    def keep(self, part: Part, data: bytes) -> None:
        """Keep a pickle on disk while calls need it. The program drops it after its upload, and cannot download it."""
        path = self._directory / str(next(self._numbers))
        path.write_bytes(data)
        self._copies[part] = path
        weakref.finalize(part, close_in_process, os.getpid(), functools.partial(path.unlink, missing_ok=True))

    def add(self, calls: Sequence[Call], variable: str, on_finished: Callable[[Call], None]) -> None:
        """Run some calls, and report the end of each. If this raises an exception, none has been accepted."""
        name = calls[0].context.route.name
        NOTICES.add(f"{name}() runs on this machine, because it needs the variable {variable}.")
        with self._lock:
            self._job = self._job or self._start(self._local)
            moved = [
                attrs.evolve(
                    call,
                    context=self._convert(call.context),
                    parts=tuple(map(self._convert_part, call.parts)),
                    receiver=_Forwarder(call.receiver, functools.partial(on_finished, call)),
                )
                for call in calls
            ]
        self._job[0].add(moved)

    def close(self) -> None:
        """Stop the unfinished calls, and the local processes."""
        shutil.rmtree(self._directory, ignore_errors=True)
        if self._job is None:
            self._local.stop_processes(is_graceful=True)
        else:
            self._job[0].terminate()
            self._job[0].wait()

    def _convert_context(self, context: Context) -> Context:
        layers: tuple[Part, ...] = ()
        initializer = None
        if not self._local.is_fork:
            assert isinstance(context.route, SentPickledRoute)  # noqa: S101 -- the calls come from other machines
            variables = Part(b"", pickle_variables(context.route.variables.values))
            layers = (variables, *map(self._convert_part, context.layers))
            if context.initializer is not None:
                initializer = self._convert(context.initializer)
        return attrs.evolve(
            context,
            route=self._local.build_route(context.route.name),
            function=self._convert_part(context.function),
            layers=layers,
            updates=(),
            initializer=initializer,
            witness=self._local.witness,
        )

    def _convert_part(self, part: Part) -> Part:
        """Return a part for the local job, which cannot read the uploads of the other one."""
        if isinstance(part.source, bytes) or self._job is None:
            return part
        if part not in self._uploads:
            run = self._job[1]
            ref = run.client.upload_input(run.job, self._copies[part].read_bytes())
            source = InputFile(cid=ref.cid, size_bytes=ref.size_bytes, name=part.source.name)
            self._uploads[part] = attrs.evolve(part, source=source)
        return self._uploads[part]


class _Forwarder(Receiver):
    """A receiver that passes everything on, and then reports that its call has ended."""

    def __init__(self, receiver: Receiver, on_finished: Callable[[], None]) -> None:
        super().__init__(self._finish)
        self._receiver: Final = receiver
        self._on_finished: Final = on_finished

    def wants(self, index: int) -> bool:
        return self._receiver.wants(index)

    def start(self) -> None:
        self._receiver.start()

    def cancel(self, index: int) -> None:
        try:
            self._receiver.cancel(index)
        finally:
            self._on_finished()

    def _finish(self, index: int, is_success: bool, value: Any) -> None:
        try:
            self._receiver.finish(index, is_success, value)
        finally:
            self._on_finished()
