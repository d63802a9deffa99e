"""The messages between a worker and a child process. Each is the JSON head of a frame (``swarm.process.frames``).

The worker first sends ``Setup``, which is answered with ``Imported``. Each ``Request`` then gets one ``Response``.
"""

from __future__ import annotations

import msgspec

from swarm.content.call_values import InputFile

__all__: list[str] = []


class Setup(msgspec.Struct, frozen=True):
    """The values of ``--tasks``."""

    targets: tuple[str, ...]


class Offered(msgspec.Struct, frozen=True):
    """A function that a child can run."""

    name: str
    version: str
    is_deterministic: bool
    is_async: bool


class Imported(msgspec.Struct, frozen=True):
    """The functions that a child has found, or the reason why it cannot run any."""

    functions: tuple[Offered, ...] = ()
    error: str | None = None
    hint: str | None = None


class Request(msgspec.Struct, frozen=True, omit_defaults=True):
    """A call. The frame's body holds its arguments, unless they are in the file at ``arguments_path``."""

    function: str
    arguments_path: str | None = None
    #: The local path of each file among the arguments.
    files: tuple[tuple[InputFile, str], ...] = ()


class Response(msgspec.Struct, frozen=True, omit_defaults=True):
    """The outcome of a call. Without a ``reason``, the frame's body holds the result's record."""

    reason: str | None = None
    detail: str = ""
    #: The function itself raised the exception, so another attempt may succeed.
    was_raised: bool = False
    #: The exception is an ``ImportError``, which another worker may not have.
    lacks_module: bool = False
