"""The exception hierarchy.

Expected rejections, such as a lost claim or a stale fence, are returned as ``swarm.model.Refusal`` values. Exceptions
are reserved for errors, and expose their details as attributes::

    SwarmError
    ├── ClosedError
    │   └── QueueClosed
    ├── PeerError
    │   ├── MalformedInput
    │   ├── ContentMismatch
    │   ├── UntrustedSettings
    │   └── RpcError
    ├── UnreachableError
    │   ├── ApiUnreachable
    │   ├── IpfsUnreachable
    │   │   └── BlockNotFound
    │   ├── LedgerUnavailable
    │   ├── QueueUnreachable
    │   └── RpcUnreachable
    ├── StoreFull
    ├── ApiError
    ├── JobPaused
    ├── BadRun
    ├── InvalidArchive
    ├── TaskError
    ├── UnsupportedValue
    └── ConfigurationError
        └── DirectoryLocked
"""

from __future__ import annotations


class SwarmError(Exception):
    """The base class of the project's exceptions.

    Attributes:
        hint: A suggested fix, or None. It is also added as a note, so that it appears in tracebacks.
    """

    hint: str | None

    def __init__(self, message: str, *, hint: str | None = None) -> None:
        super().__init__(message)
        self.hint = hint
        if hint is not None:
            self.add_note(hint)


class ClosedError(SwarmError):
    """A resource was used after it was closed, or while it was shutting down."""


class QueueClosed(ClosedError):
    """The queue was closed. Unacknowledged messages remain in flight."""


class PeerError(SwarmError):
    """The remote side violated the protocol."""


class MalformedInput(PeerError):
    """External input cannot be parsed or exceeds a limit."""


class ContentMismatch(PeerError):
    """Content does not match the requested CID, which is available as ``cid``."""

    def __init__(self, cid: str, message: str) -> None:
        super().__init__(message)
        self.cid = cid


class UntrustedSettings(PeerError):
    """The root's settings are not signed by the trusted key."""


class UnreachableError(SwarmError):
    """A service could not be reached or did not respond in time.

    Attributes:
        address: The service's URL or address.
        reason: A description of the failure.
    """

    def __init__(self, address: str, reason: str, *, hint: str | None = None) -> None:
        super().__init__(f"{address}: {reason}", hint=hint)
        self.address = address
        self.reason = reason


class ApiUnreachable(UnreachableError):
    """The root's API could not be reached."""


class IpfsUnreachable(UnreachableError):
    """The IPFS node could not be reached or returned a server error."""


class BlockNotFound(IpfsUnreachable):
    """The IPFS node responded, but does not have the block ``cid``."""

    def __init__(self, address: str, cid: str, *, hint: str | None = None) -> None:
        super().__init__(address, f"block {cid} not found", hint=hint)
        self.cid = cid


class LedgerUnavailable(UnreachableError):
    """The database is unreachable or cannot be written, for example because its disk is full."""


class QueueUnreachable(UnreachableError):
    """The queue server is unreachable or temporarily unable to handle the request."""


class RpcUnreachable(UnreachableError):
    """The Ethereum node did not respond in time, or its response was not valid JSON-RPC."""


class RpcError(PeerError):
    """The Ethereum node returned an error.

    Attributes:
        code: The JSON-RPC error code.
        message: The error message, which varies between node implementations.
        data: The ABI-encoded contract error if the call reverted, otherwise empty.
    """

    def __init__(self, code: int, message: str, data: bytes = b"") -> None:
        super().__init__(f"the Ethereum node returned an error: {message} ({code})")
        self.code = code
        self.message = message
        self.data = data


class StoreFull(SwarmError):
    """A block could not be stored. Nothing was written.

    Args:
        where: The store's directory or address.
        limit_bytes: The size limit that was reached, or None if the disk is full.
        why: Any other cause, such as a damaged file.
    """

    def __init__(
        self, where: str, *, limit_bytes: int | None = None, why: str | None = None, hint: str | None = None
    ) -> None:
        if why is not None:
            reason, default_hint = why, "restore it from a backup"
        elif limit_bytes is not None:
            reason, default_hint = f"reached the limit of {limit_bytes} bytes", "raise --max-disk, or free some space"
        else:
            reason, default_hint = "no space left on the disk", "free some space on that disk"
        super().__init__(f"{where}: {reason}", hint=hint or default_hint)
        self.where = where
        self.limit_bytes = limit_bytes


class ApiError(SwarmError):
    """The root's API returned an error response.

    Attributes:
        code: The stable error code. Codes known to this version are listed in ``swarm.model.RefusalCode``.
        status: The HTTP status.
        retry_after_s: The number of seconds to wait before retrying, or None.
        details: Additional data about the error.
    """

    def __init__(
        self,
        code: str,
        message: str,
        *,
        status: int = 400,
        retry_after_s: float | None = None,
        details: dict[str, object] | None = None,
    ) -> None:
        hint = (details or {}).get("hint")
        super().__init__(message, hint=hint if isinstance(hint, str) else None)
        self.code = code
        self.status = status
        self.retry_after_s = retry_after_s
        self.details = details or {}


class JobPaused(SwarmError):
    """A job was paused for review because a field's selector stopped matching as it did before."""


class BadRun(SwarmError):
    """A run lost access to the site or lost its rows, so its results should not replace earlier ones."""


class IncompleteRun(SwarmError):
    """A job lacks data. The rows that it has were delivered."""


class InvalidArchive(SwarmError):
    """A job archive is damaged, incomplete or too large, or it is not a job archive."""


class TaskError(SwarmError):
    """A call failed.

    If the function raised an exception whose class is built in or imported, this is also an instance of that class.

    Attributes:
        function: The function's name, such as ``words.count_words``.
        task: The task's ID, for ``swarm show``.
        reason: ``executor_error`` if the function raised an exception, or another failure reason, such as
            ``run_too_long`` or ``crashed``.
        message: The exception's message, or the details of another failure.
        type_name: The name of the exception's class, or None if there was no exception.
        traceback: The last frames of the exception's traceback, outermost first.
    """

    def __init__(
        self,
        function: str,
        task: str,
        reason: str,
        message: str,
        *,
        type_name: str | None = None,
        traceback: tuple[str, ...] = (),
    ) -> None:
        outcome = f"failed with {reason}" if type_name is None else f"raised {type_name}"
        super().__init__(f"{function}() {outcome}: {message}" if message else f"{function}() {outcome}")
        self.function = function
        self.task = task
        self.reason = reason
        self.message = message
        self.type_name = type_name
        self.traceback = traceback
        if traceback:
            self.add_note("\n  ".join(("Traceback on the worker (most recent call last):", *traceback)))

    def __reduce__(self) -> tuple[object, ...]:
        """Support ``copy`` and ``pickle``, with which other executors and test runners pass errors on."""
        return type(self), (self.function, self.task, self.reason, self.message), {**vars(self), "args": self.args}


class UnsupportedValue(SwarmError, ValueError):
    """An argument or a result of a task function is too large, or would not arrive unchanged."""


class ConfigurationError(SwarmError):
    """A setting, argument or local file is invalid."""


class GapError(ConfigurationError):
    """A call cannot run on this machine, and its worker lacks something that could change its result."""


class DirectoryLocked(ConfigurationError):
    """Another process is using the data directory."""
