"""The conversion of calls to tasks, in the encoding that the root and the workers can read."""

from __future__ import annotations

import base64
import math
import threading
import time
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

import msgspec
from cachetools import TTLCache

from swarm.content.call_values import InputFile
from swarm.content.calls import MAX_INLINE_BYTES, NUMBER_KEY, PARTS_LABEL, REPLACES_KEY, Call, SentCode
from swarm.content.cid import LEAF_BYTES, raw_cid
from swarm.content.manifest import ContentRef
from swarm.content.serialization.codec import Encoded, Encoding
from swarm.errors import UnsupportedValue
from swarm.functions.paths import sign_arguments
from swarm.jobs.job_options import JobOptions
from swarm.model import JobId, Status
from swarm.pool.argument_copies import ArgumentCopies
from swarm.pool.calls import MAX_INLINE_INITARGS_BYTES, Draft, PendingCall
from swarm.pool.routes import Route
from swarm.pool.uploads import ArgumentUploader, Block
from swarm.wire import BINARY_VALUES, BINARY_VALUES_VERSION, MAX_REQUIRED_LABELS, NewTask, Requires
from swarm.wire.workers import KindSupport

if TYPE_CHECKING:
    from swarm.client import Client

__all__: list[str] = []

DEFAULT_ATTEMPTS: Final = 3
#: The time after which the pool asks again whether a function has workers of earlier releases.
SUPPORT_LIFETIME_S: Final = 10.0


class TaskBuilder:
    """The builder of one job's tasks. It uploads large arguments, and is thread-safe."""

    def __init__(self, client: Client, job: JobId, options: JobOptions) -> None:
        self._client: Final = client
        self._job: Final = job
        self._options: Final = options
        self._lock: Final = threading.RLock()
        self._support: Final[dict[str, tuple[float, KindSupport | None]]] = {}
        self._initializers: Final[dict[SentCode | None, Call]] = {}
        self._reads_parts: Final[TTLCache[tuple[str, ...], bool]] = TTLCache(math.inf, SUPPORT_LIFETIME_S)
        self.uploader: Final = ArgumentUploader(client, job)
        self.copies: Final = ArgumentCopies()

    def build(self, draft: Draft, number: int, batch: dict[int, Block] | None = None) -> NewTask:
        """Return a call's task. Arguments that are added to ``batch`` must be uploaded before it is submitted."""
        definition = draft.definition
        arguments = self._choose_arguments(draft)
        labels = (*self._options.labels, *draft.route.labels)
        max_inline_bytes = MAX_INLINE_BYTES
        if (rest := self._extract_parts(arguments, number, draft.route, labels)) is not None:
            arguments = rest
            max_inline_bytes = 0  # the rest is stored encrypted too
            if draft.route.local is None:
                labels += (PARTS_LABEL,)
        versions = _list_versions(draft)
        # A worker from before 0.3.0 would ignore these, and give a wrong result.
        new_options = (definition.keeps_tuples, definition.resources, draft.initializer, draft.max_calls_per_child)
        if arguments.is_binary or any(new_options):
            versions[BINARY_VALUES] = BINARY_VALUES_VERSION
        return NewTask(
            kind=draft.route.kind,
            spec=msgspec.to_builtins(self._build_spec(draft, arguments, number, max_inline_bytes, batch)),
            meta={NUMBER_KEY: number},
            requires=Requires(labels=labels, versions=versions),
            reward_wei=str(self._options.reward_wei),
            max_attempts=draft.route.get_attempts(definition) or DEFAULT_ATTEMPTS,
            max_run_s=definition.timeout_s,
        )

    def rebuild(self, call: PendingCall) -> NewTask:
        """Return a copy of a call's last task with the code of its route."""
        task = self._client.task(call.replaced[-1])
        labels = (*self._options.labels, *call.route.labels)
        spec = task.spec | {"code": msgspec.to_builtins(call.route.code)}
        meta = task.meta
        if call.number in self.copies and self._has_only_old_workers(call):
            data, parts = self.copies.take(call.number)
            files = [file for file in msgspec.convert(task.spec, Call).files if file not in parts]
            spec |= msgspec.to_builtins({"arguments": self._client.upload_input(self._job, data), "files": files})
            meta = meta | {REPLACES_KEY: task.id}
        elif PARTS_LABEL in task.requires.labels:
            labels += (PARTS_LABEL,)
        return NewTask(
            kind=task.kind,
            spec=spec,
            meta=meta,
            requires=msgspec.structs.replace(task.requires, labels=labels),
            reward_wei=str(self._options.reward_wei),
            max_attempts=task.max_attempts,
            max_run_s=call.definition.timeout_s,
        )

    def withdraw_stranded(self, calls: Sequence[PendingCall]) -> None:
        """Have calls repeated with whole arguments, if they have workers but none of those reads parts."""
        groups: dict[tuple[str, ...], list[PendingCall]] = {}
        for call in calls:
            if call.number in self.copies:
                groups.setdefault((call.route.kind, *call.route.labels), []).append(call)
        for group in groups.values():
            if self._has_only_old_workers(group[0]):
                self._withdraw_waiting(group)

    def _withdraw_waiting(self, calls: Sequence[PendingCall]) -> None:
        by_task = {call.task_id: call for call in calls}
        tasks = self._client.tasks(job=self._job, status=Status.PENDING)
        stranded = [task.id for task in tasks if task.id in by_task and PARTS_LABEL in task.requires.labels]
        for task in stranded:
            by_task[task].withdrawn = task
        self._client.cancel_tasks(stranded)

    def _has_only_old_workers(self, call: PendingCall) -> bool:
        kind = call.route.kind
        labels = (*self._options.labels, *call.route.labels)
        version = str(call.definition.version) if call.route.is_offered else None
        return not self._count(kind, (*labels, PARTS_LABEL), version) and self._count(kind, labels, version) > 0

    def _count(self, kind: str, labels: tuple[str, ...], version: str | None = None) -> int:
        support = self._client.kind_support(kind, labels=labels, version=version, trusted=self._options.trusted_only)
        return 0 if support is None else support.workers

    def _build_spec(
        self,
        draft: Draft,
        arguments: Encoded,
        number: int,
        max_inline_bytes: int,
        batch: dict[int, Block] | None = None,
    ) -> Call:
        data = arguments.data
        route = draft.route
        signature = sign_arguments(route.name, data) if arguments.paths and route.is_offered else None
        is_inline = len(data) <= max_inline_bytes
        if is_inline and arguments.is_binary:
            data = base64.b64encode(data)
        return Call(
            function=route.name,
            arguments=data.decode() if is_inline else self._upload(data, number, batch),
            number=number,
            files=arguments.inputs,
            is_deterministic=draft.definition.is_deterministic,
            retries_errors=route.get_attempts(draft.definition) is not None,
            is_base64=is_inline and arguments.is_binary,
            accepts_binary=self._get_support(draft, max_age_s=math.inf) is not None,
            is_compared=self._options.is_spot_checked,
            keeps_tuples=route.codec.keeps_tuples,
            initializer=None if draft.initializer is None else self._get_initializer(draft.initializer),
            max_calls_per_child=draft.max_calls_per_child,
            summary=draft.summary,
            avoids=draft.avoids,
            resources=draft.definition.resources,
            local=route.local,
            signature=signature,
            code=route.code,
            max_per_worker=route.max_per_worker,
            confirms_errors=route.confirms_errors,
            relays_output=route.relays_output,
            stamps=None if isinstance(route.stamps, ContentRef) else route.stamps,
            stamps_input=route.stamps if isinstance(route.stamps, ContentRef) else None,
        )

    def _upload(self, data: bytes, number: int, batch: dict[int, Block] | None) -> ContentRef:
        if batch is None or len(data) > LEAF_BYTES:
            return self._client.upload_input(self._job, data)
        cid = raw_cid(data)
        batch[number] = cid, data
        return ContentRef(cid, len(data))

    def _extract_parts(self, arguments: Encoded, number: int, route: Route, labels: tuple[str, ...]) -> Encoded | None:
        if not (arguments.parts and (route.local is not None or self._all_read_parts(route.kind, labels))):
            return None
        parts: dict[InputFile, memoryview] = {}

        def upload(content: memoryview) -> InputFile | None:
            if (file := self.uploader.upload_part(content)) is not None:
                parts[file] = content
            return file

        rest = arguments.extract_parts(upload)
        if rest is not None and route.local is None and not route.confirms_errors:  # drop-ins are newer than 0.3.0
            try:
                self.copies.save(number, rest.data, parts)
            except OSError:
                return None
        return rest

    def _all_read_parts(self, kind: str, labels: tuple[str, ...]) -> bool:
        """Return whether a call has workers, and would lose none by requiring ``PARTS_LABEL``."""

        def count(*added: str) -> int:
            return self._count(kind, labels + added)

        with self._lock:
            answer = self._reads_parts.get((kind, *labels))
            if answer is None:
                answer = len(labels) < MAX_REQUIRED_LABELS and 0 < count() <= count(PARTS_LABEL)
                self._reads_parts[kind, *labels] = answer
            return answer

    def _get_initializer(self, draft: Draft) -> Call:
        code = draft.route.code
        with self._lock:
            if code not in self._initializers:
                self._initializers[code] = self._build_spec(draft, draft.arguments, 0, MAX_INLINE_INITARGS_BYTES)
            return self._initializers[code]

    def _choose_arguments(self, draft: Draft) -> Encoded:
        """Return the arguments in the released encoding if it can hold them, unless no worker needs that."""
        if not (draft.arguments.is_binary and draft.route.is_offered):
            return draft.arguments
        support = self._get_support(draft, max_age_s=SUPPORT_LIFETIME_S)
        if support is not None and support.workers and not support.outdated:
            return draft.arguments
        codec = draft.route.codec
        args, kwargs = codec.decode_arguments(draft.arguments.data, _keep_handle)
        try:
            return codec.encode_arguments(draft.definition.name, args, kwargs, Encoding.JSON)
        except UnsupportedValue:
            return draft.arguments

    def _get_support(self, draft: Draft, *, max_age_s: float) -> KindSupport | None:
        kind = draft.route.kind
        with self._lock:
            if kind not in self._support or time.monotonic() - self._support[kind][0] > max_age_s:
                self._support[kind] = time.monotonic(), self._client.kind_support(kind)
            return self._support[kind][1]


def _list_versions(draft: Draft) -> dict[str, str]:
    """Return the versions of the functions that a worker must offer. Other workers check them on import."""
    drafts = filter(None, (draft, draft.initializer))
    return {one.route.kind: str(one.definition.version) for one in drafts if one.route.is_offered}


def _keep_handle(file: Any) -> Any:
    return file
