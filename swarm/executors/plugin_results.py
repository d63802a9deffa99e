"""The conversion of a plugin's return value and stored content to outcomes."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import attrs
import msgspec

from swarm.content.call_values import to_json
from swarm.content.calls import RESULT_KEY
from swarm.content.capture import BodyWriter
from swarm.content.manifest import ContentRef, UrlOutcome
from swarm.errors import UnsupportedValue
from swarm.executors.base import Execution, TaskFailed, Tools
from swarm.model import Reason
from swarm.wire import TaskBody


async def store_return_value(value: object, task: TaskBody, tools: Tools) -> Execution:
    """Store a function's return value as the records of the task's first outcome.

    Raises:
        TaskFailed: The value cannot be represented.
    """
    import orjson  # the workers of --on import this module, and lack it

    first, *others = (UrlOutcome(url=url) for url in task.outcome_urls)
    if value is not None:
        lines = [orjson.dumps(record, _encode_bytes, orjson.OPT_APPEND_NEWLINE) for record in _list_records(value)]
        first = UrlOutcome(url=first.url, records=await tools.store(b"".join(lines)), record_count=len(lines))
    return Execution(outcomes=(first, *others))


def _list_records(value: object) -> Sequence[Mapping[str, Any]]:
    if isinstance(value, Mapping):
        return [value]
    is_string = isinstance(value, str | bytes | bytearray | memoryview)  # an empty one is not a list of no records
    if isinstance(value, Sequence) and not is_string and all(isinstance(record, Mapping) for record in value):
        return value
    try:
        return [{RESULT_KEY: to_json(value, "the result")}]
    except UnsupportedValue as exc:
        raise TaskFailed(Reason.EXECUTOR_ERROR, f"{exc} ({exc.hint})") from None


def _encode_bytes(value: object) -> object:
    if not isinstance(value, bytes):
        raise TypeError
    return to_json(value, "the result")


class StoredContent:
    """A record of the content that one execution stores.

    Attributes:
        tools: The copy of the tools to give to the executor.
    """

    def __init__(self, tools: Tools) -> None:
        self._original = tools
        self._refs: list[ContentRef] = []
        open_writer = None if tools.open_writer is None else partial(_Writer, tools.open_writer, self._refs)
        self.tools = attrs.evolve(
            tools, store=self._store, store_all=self._store_all, store_file=self._store_file, open_writer=open_writer
        )

    async def _store(self, data: bytes) -> ContentRef:
        ref = await self._original.store(data)
        self._refs.append(ref)
        return ref

    async def _store_all(self, *contents: bytes) -> Sequence[ContentRef]:
        refs = await self._original.store_all(*contents)
        self._refs += refs
        return refs

    async def _store_file(self, path: Path) -> ContentRef:
        ref = await self._original.store_file(path)
        self._refs.append(ref)
        return ref

    def attach_to(self, execution: Execution) -> Execution:
        """Attach the content that no outcome refers to, because a worker uploads only what its manifest lists."""
        outcomes = list(execution.outcomes)
        listed = {ref for outcome in outcomes for ref in outcome.content_refs()}
        unlisted = [ref for ref in dict.fromkeys(self._refs) if ref not in listed]
        for index, outcome in enumerate(outcomes):
            if outcome.reason is None:
                outcomes[index] = msgspec.structs.replace(outcome, attachments=(*outcome.attachments, *unlisted))
                break
        return Execution(outcomes=tuple(outcomes))


class _Writer:
    """A writer that adds its finished content to a list."""

    def __init__(self, open_writer: Callable[[], BodyWriter], refs: list[ContentRef]) -> None:
        self._writer = open_writer()
        self._refs = refs

    async def write(self, data: bytes) -> None:
        await self._writer.write(data)

    async def finish(self) -> ContentRef:
        ref = await self._writer.finish()
        self._refs.append(ref)
        return ref
