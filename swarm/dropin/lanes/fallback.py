"""The lane for calls that turn out to need a variable which stays on this machine."""

from __future__ import annotations

import contextlib
import mmap
import tempfile
import threading
import weakref
from collections.abc import Callable
from typing import IO, Final

import attrs

from swarm.content.call_values import InputFile
from swarm.dropin.encoding.settings import pickle_variables
from swarm.dropin.lanes.base import Finish, Group, Lane
from swarm.dropin.lanes.calls import Call, Context
from swarm.dropin.lanes.job import JobLane
from swarm.dropin.lanes.places import ThisMachine
from swarm.dropin.lanes.routes import SentPickledRoute
from swarm.dropin.notices import NOTICES, VARIABLE_HINT
from swarm.dropin.pickles.parts import Part
from swarm.errors import ConfigurationError

__all__: list[str] = []

#: A file of copies is freed when none of them is needed any more, so a new one begins at this size.
_MAX_FILE_BYTES: Final = 64_000_000


class FallbackLane(Lane):
    """A lane that runs such calls on the local swarm, or fails them if that is not allowed.

    Attributes:
        missed: A withheld variable that each function has looked for. The lane of the other machines adds to it.
        local: None while calls may not run here.
    """

    def __init__(self) -> None:
        self.missed: Final[dict[str, str]] = {}
        self.local: LocalJob | None = None
        self._groups: Final[weakref.WeakKeyDictionary[Group, Group]] = weakref.WeakKeyDictionary()

    @property
    def size(self) -> int:
        return 1 if self.local is None else self.local.place.size

    def accepts(self, call: Call) -> bool:
        return call.context.route.name in self.missed

    def run(self, group: Group, finish: Finish) -> None:
        name = group.calls[0].context.route.name
        variable = self.missed[name]
        if self.local is None:
            error = ConfigurationError(
                f"{name}() needs the variable {variable}, which may be secret and was not sent",
                hint=f"use swarm python --env {variable}, or env=[{variable!r}]",
            )
            NOTICES.add(f"Calls of {name}() failed:\n  {error}\n  {error.hint}")  # the program may ignore exceptions
            raise error
        NOTICES.add(f"{name}() runs on this machine, because it needs the variable {variable}.")
        self._groups[group] = Group(list(map(self.local.convert, group.calls)), group.limit_s)
        self.local.open().run(self._groups[group], finish)

    def cancel(self, group: Group) -> None:
        if self.local is not None:
            self.local.open().cancel(self._groups[group])


class Copies:
    """The pickles that a pool has uploaded. It does not keep them in memory, and cannot download them."""

    def __init__(self) -> None:
        self._file: _TemporaryFile | None = None
        self._places: Final[weakref.WeakKeyDictionary[Part, tuple[_TemporaryFile, int, int]]] = (
            weakref.WeakKeyDictionary()
        )

    def add(self, part: Part, data: bytes) -> None:
        """Keep a part's pickle for as long as the part exists. Few are ever read, so a full disk is no error here."""
        try:
            if self._file is None or self._file.stream.tell() > _MAX_FILE_BYTES:
                self._file = _TemporaryFile()
            offset = self._file.stream.tell()
            self._file.stream.write(data)
            self._file.stream.flush()
            self._places[part] = (self._file, offset, len(data))
        except OSError:
            self._file = None

    def read(self, part: Part) -> bytes:
        if part not in self._places:
            raise ConfigurationError(
                "the call cannot run on this machine, because TMPDIR had no space for a copy of its arguments",
                hint=VARIABLE_HINT,
            )
        file, offset, size_bytes = self._places[part]
        with mmap.mmap(file.stream.fileno(), 0, access=mmap.ACCESS_READ) as mapped:  # another thread may be writing
            return mapped[offset : offset + size_bytes]


class _TemporaryFile:
    """A file without a name, which is closed when nothing refers to it."""

    def __init__(self) -> None:
        self.stream: Final = tempfile.TemporaryFile()  # noqa: SIM115
        weakref.finalize(self, _discard, self.stream)


def _discard(stream: IO[bytes]) -> None:
    with contextlib.suppress(OSError):  # the disk is full
        stream.close()


class LocalJob:
    """A job on the local swarm for calls that were pickled for other machines.

    They keep their pickles, because the program may have changed their arguments since. The other machines' job calls
    ``stop`` when it ends.

    Args:
        place: It is created with the pool, so that a fork has the right globals.
        start: Starts the job. Until it is needed, there is no local root.
    """

    def __init__(self, place: ThisMachine, start: Callable[[ThisMachine], JobLane]) -> None:
        self.place: Final = place
        self._start: Final = start
        self._lock: Final = threading.Lock()
        self._lane: JobLane | None = None
        self._is_stopped = False
        self.copies: Final = Copies()
        self._parts: Final[weakref.WeakKeyDictionary[Part, Part]] = weakref.WeakKeyDictionary()
        self._contexts: Final[weakref.WeakKeyDictionary[Context, Context]] = weakref.WeakKeyDictionary()

    def open(self) -> JobLane:
        with self._lock:
            if self._lane is None and self._is_stopped:
                raise RuntimeError("cannot schedule new futures after shutdown")
            self._lane = self._lane or self._start(self.place)
            return self._lane

    def convert(self, call: Call) -> Call:
        parts = tuple(map(self._convert_part, call.parts))
        return attrs.evolve(call, context=self._convert_context(call.context), parts=parts)

    def stop(self, *, is_graceful: bool) -> None:
        with self._lock:
            self._is_stopped = True
        if self._lane is None:
            self.place.stop_processes(is_graceful=True)
            return
        if is_graceful:
            self._lane.close()
        else:
            self._lane.abort()
        self._lane.wait()

    def _convert_context(self, context: Context) -> Context:
        if context in self._contexts:
            return self._contexts[context]
        layers: tuple[Part, ...] = ()
        initializer = None
        if not self.place.is_fork:
            assert isinstance(context.route, SentPickledRoute)  # noqa: S101 -- the calls come from other machines
            variables = Part(b"", pickle_variables(context.route.variables.values))
            layers = (variables, *map(self._convert_part, context.layers))
            if context.initializer is not None:
                initializer = self._convert_context(context.initializer)
        self._contexts[context] = attrs.evolve(
            context,
            route=self.place.build_route(context.route.name),
            function=self._convert_part(context.function),
            layers=layers,
            updates=(),
            initializer=initializer,
            witness=self.place.witness,
        )
        return self._contexts[context]

    def _convert_part(self, part: Part) -> Part:
        """Return a part for this job, which cannot read the uploads of the other one."""
        if isinstance(part.source, bytes):
            return self._parts.setdefault(part, attrs.evolve(part))  # the original may still become an upload
        if part not in self._parts:
            run = self.open().get_run()
            ref = run.client.upload_input(run.job, self.copies.read(part))
            source = InputFile(cid=ref.cid, size_bytes=ref.size_bytes, name=part.source.name)
            self._parts[part] = attrs.evolve(part, source=source)
        return self._parts[part]
