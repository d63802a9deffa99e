"""The messages between a worker and a child process. Each is the JSON head of a frame (``system.process.frames``).

``Setup`` is answered with ``Imported``, and ``Request`` with ``Response``. The first message is a ``Setup``.
"""

from __future__ import annotations

from typing import Annotated, Final, Literal

import msgspec

from swarm.content.call_reports import Raised, Undone
from swarm.content.call_values import InputFile
from swarm.content.environment import EnvironmentReport
from swarm.content.locations import Location
from swarm.content.serialization.codec import Encoding

#: The number of files in one result.
MAX_FILES: Final = 10_000


class Privacy(msgspec.Struct, frozen=True):
    """What a worker's owner keeps from callers. A local pool's processes keep nothing."""

    #: The worker's data directory, which has its keys and other requesters' inputs.
    data_path: bytes | None = None
    sends_output: bool = False


class Setup(msgspec.Struct, frozen=True, tag=True):
    """What to import: the values of ``--tasks``, or functions of a local pool or a bundle."""

    targets: tuple[str, ...] = ()
    locations: tuple[Location, ...] = ()
    privacy: Privacy | None = None
    #: The directory of the bundle that has the functions.
    bundle_path: bytes | None = None
    #: The globals to stamp after the import (``swarm.apps.functions.state``).
    globals: tuple[str, ...] = ()


class Offered(msgspec.Struct, frozen=True):
    """A function that a child can run. Only a task function has a version."""

    name: str
    version: str | None
    is_deterministic: bool
    is_async: bool


class Imported(msgspec.Struct, frozen=True):
    """The functions that a child has found, or the reason why it cannot run any."""

    functions: tuple[Offered, ...] = ()
    error: str | None = None
    hint: str | None = None
    pid: int = 0
    #: The stamps of the globals of sent code. With ``--tasks``, those of the modules imported since the last message.
    stamps: dict[str, str] = {}
    environment: EnvironmentReport | None = None


class Stretch(msgspec.Struct, frozen=True):
    """The calls of a group that a child may run without another request. Each gets a ``Response``."""

    start: int
    stop: int
    #: Only the first call may start after this time.
    limit_s: float


class Request(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=True):
    """A call. The frame's body holds its arguments, except for the ``parts`` that are files.

    Paths are bytes, because they need not be valid UTF-8.
    """

    function: str
    #: The files to insert into the body, each with its offset there.
    parts: tuple[tuple[int, bytes], ...] = ()
    #: The local path of each file among the arguments.
    files: tuple[tuple[InputFile, bytes], ...] = ()
    encoding: Encoding = Encoding.JSON_IF_SMALL
    keeps_tuples: bool = False
    #: The directory for the call's temporary files, if it gets one.
    temporary_path: bytes | None = None
    #: The result is discarded, and a change of the working directory lasts.
    is_initializer: bool = False
    signature: str | None = None
    #: See ``Call``.
    rejects_gaps: bool = False
    #: The arguments are those of a group.
    stretch: Stretch | None = None


class Response(msgspec.Struct, frozen=True, omit_defaults=True):
    """The outcome of a call. Without a ``reason``, the frame's body holds the result's record."""

    reason: Literal["bad_spec", "executor_error", "gap"] | None = None
    detail: str = ""
    #: The exception, if the function itself raised it. Another attempt may then succeed.
    error: Raised | None = None
    #: The exception is an ``ImportError``, which another worker may not have.
    lacks_module: bool = False
    #: The whole traceback, for the worker's log. It is not part of the output, which the caller may get.
    traceback: str = ""
    #: The paths of the files in the result.
    files: Annotated[tuple[bytes, ...], msgspec.Meta(max_length=MAX_FILES)] = ()
    undone: frozenset[Undone] = frozenset()
    stamps: dict[str, str] = {}
    environment: EnvironmentReport | None = None
    #: The archive of the changes to the shared files, if there are any.
    changes_path: bytes | None = None
    #: The process should be replaced, because it has too many files, has missed a variable, or has been stopped.
    is_crowded: bool = False
    #: The child goes on to the next call of its stretch.
    continues: bool = False


decode_response: Final = msgspec.json.Decoder(Response).decode
