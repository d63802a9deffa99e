"""The executor interface. An executor turns a task into one outcome per URL.

All I/O goes through ``Tools``, which provides a guarded HTTP client that obeys robots.txt, and content storage.
Executors do not handle leases: the worker cancels them if the lease is lost or the task times out.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Any, Final, Protocol

import attrs
import trio

from swarm.content.capture import BodyWriter, Capture, TaskDeferred, TaskFailed
from swarm.content.losses import LossLog
from swarm.content.manifest import ContentRef, UrlOutcome
from swarm.wire import TaskBody

__all__ = ["Capture", "Execution", "Executor", "TaskDeferred", "TaskFailed", "Tools"]

Conditions = Mapping[str, Mapping[str, str]]
OpenInput = Callable[[ContentRef, str], AbstractAsyncContextManager[Path]]

#: The failure reason for a task whose input cannot be read.
INPUT_UNAVAILABLE: Final = "input_unavailable"


def reject_input(ref: ContentRef, name: str) -> AbstractAsyncContextManager[Path]:
    """Fail the task. This opens inputs for tools that are not connected to a root."""
    raise TaskFailed(INPUT_UNAVAILABLE, f"cannot open {name} ({ref.cid}): these tools have no access to inputs")


@attrs.define(eq=False)
class _Variant:
    """A function that may be used in place of ``base``."""

    function: Callable[..., Any]
    base: object

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        return self.function(*args, **kwargs)


@attrs.frozen(eq=False)
class NegotiatingFetch:
    """A fetch function that is known to take the ``accept`` argument of ``Fetcher.get``. A plugin's may not."""

    function: Callable[..., Awaitable[Capture]]
    accept: str | None = None

    def __call__(self, *args: Any, **kwargs: Any) -> Awaitable[Capture]:
        if self.accept is not None:
            kwargs["accept"] = self.accept
        return self.function(*args, **kwargs)


@attrs.frozen(kw_only=True)
class Tools:
    """The services available to an executor.

    A plugin can pass on a copy with another ``store`` or ``fetch``, using ``attrs.evolve``. The copy drops the variants
    of the replaced function (``store_all``, ``store_file`` and ``open_writer``, or ``refetch`` and ``download``), so
    that nothing bypasses the new one.

    Attributes:
        fetch: Fetches a URL, subject to the address guard, robots.txt and size limits. Raises ``TaskFailed`` or
            ``TaskDeferred``.
        store: Stores content and returns its CID and size.
        worker: The worker's Ethereum address.
        parser: The shared parser pool. If None, an executor opens its own.
        sitemaps: Returns the sitemaps listed in the robots.txt of a URL's site.
        store_all: Like ``store``, for several items at little extra cost. Returns the references in order.
        refetch: Like ``fetch``, with conditional request headers by URL. The response may be a 304.
        download: Like ``refetch``, with the keyword arguments of ``Fetcher.get``.
        renderer: The browser, if the worker's owner has turned rendering on.
        open_writer: Like ``store``, for content that arrives in pieces. Pass it to ``download``.
        open_input: Given one of the task's inputs and a file name, returns a context manager that yields a read-only
            local path with that name. Raises ``TaskFailed`` or ``TaskDeferred``.
        losses: Counts what had to be dropped for the current page, such as cookies, for the job's report.
        store_file: Like ``store``, for a file of up to 8 GB, in constant memory. Raises ``TaskFailed``.
        open_directory: Like ``open_input``, for an input that is a directory.
        read_input: Returns the content of an input that is one raw block, without caching it.
        fence: The number of the task's lease. No other lease from the same root has it.
    """

    fetch: Callable[[str], Awaitable[Capture]]
    store: Callable[[bytes], Awaitable[ContentRef]]
    worker: str
    parser: Any = None
    sitemaps: Callable[[str], Awaitable[tuple[str, ...]]] | None = None
    refetch: Callable[[str, Conditions], Awaitable[Capture]] | None = None
    store_all: Callable[..., Awaitable[Sequence[ContentRef]]] = attrs.field()
    download: Callable[..., Awaitable[Capture]] | None = None
    renderer: Any = None
    open_writer: Callable[[], BodyWriter] | None = None
    open_input: OpenInput = reject_input
    losses: LossLog = attrs.field(factory=LossLog, eq=False)
    store_file: Callable[..., Awaitable[ContentRef]] = attrs.field()
    open_directory: OpenInput = reject_input
    read_input: Callable[[ContentRef], Awaitable[bytes]] | None = None
    fence: int = 0

    @store_all.default
    def _default_store_all(self) -> Callable[..., Awaitable[Sequence[ContentRef]]]:
        async def store_all(*contents: bytes) -> list[ContentRef]:
            return [await self.store(data) for data in contents]

        return store_all

    @store_file.default
    def _default_store_file(self) -> Callable[..., Awaitable[ContentRef]]:
        async def store_file(path: Path, **_layout: object) -> ContentRef:
            return await self.store(await trio.to_thread.run_sync(path.read_bytes))

        return store_file

    def __attrs_post_init__(self) -> None:
        bases: dict[str, object] = dict.fromkeys(("store_all", "store_file", "open_writer"), self.store)
        bases |= dict.fromkeys(("refetch", "download"), self.fetch)
        defaults = {"store_all": self._default_store_all, "store_file": self._default_store_file}
        for name, base in bases.items():
            variant = getattr(self, name)
            if isinstance(variant, _Variant) and variant.base is not base:
                variant = defaults[name]() if name in defaults else None
            if variant is not None and not isinstance(variant, _Variant):
                variant = _Variant(variant, base)
            object.__setattr__(self, name, variant)


def with_accept(tools: Tools, accept: str | None) -> Tools:
    """Return tools that send this ``Accept`` header, or the default one for None. A plugin's functions are kept."""
    variants = (tools.refetch, tools.download)
    if not all(isinstance(variant, _Variant) and variant.function is tools.fetch for variant in variants):
        return tools
    if not isinstance(tools.fetch, NegotiatingFetch):
        return tools
    fetch = attrs.evolve(tools.fetch, accept=accept)
    return attrs.evolve(tools, fetch=fetch, refetch=fetch, download=fetch)


@attrs.frozen(kw_only=True)
class Execution:
    """An executor's result: one outcome per URL, at least one of them successful."""

    outcomes: tuple[UrlOutcome, ...]


class Executor(Protocol):
    """The implementation of a kind of task. Plugins register one in the ``swarm.executors`` entry point group."""

    #: Change it when the same input may produce different records.
    version: str

    async def run(self, task: TaskBody, tools: Tools) -> Execution:
        """Run a task.

        Args:
            task: The task, with its URLs and spec.
            tools: Services for fetching, parsing and storing.

        Returns:
            One outcome per URL.

        Raises:
            TaskFailed: All URLs failed.
            TaskDeferred: The task cannot run yet. The attempt is not counted.
        """
        ...
