"""The conversion of calls to tasks, in the encoding that the root and the workers can read."""

from __future__ import annotations

import base64
import math
import threading
import time
from typing import TYPE_CHECKING, Any, Final

import msgspec

from swarm.content.calls import MAX_INLINE_BYTES, NUMBER_KEY, ArgumentPart, Call, SentCode
from swarm.content.manifest import ContentRef
from swarm.content.serialization.codec import Encoded, Encoding
from swarm.errors import UnsupportedValue
from swarm.functions.paths import sign_arguments
from swarm.jobs.job_options import JobOptions
from swarm.model import JobId
from swarm.pool.calls import MAX_INLINE_INITARGS_BYTES, Draft, PendingCall
from swarm.pool.uploads import ArgumentUploader, Blocks
from swarm.wire import BINARY_VALUES, BINARY_VALUES_VERSION, NewTask, Requires
from swarm.wire.workers import KindSupport

if TYPE_CHECKING:
    from swarm.client import Client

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
        self.uploader: Final = ArgumentUploader(client, job)

    def build(self, draft: Draft, number: int, batch: dict[int, Blocks] | None = None) -> NewTask:
        """Return a call's task. Arguments that are added to ``batch`` must be uploaded before it is submitted."""
        definition = draft.definition
        arguments = self._choose_arguments(draft)
        labels = (*self._options.labels, *draft.route.labels)
        versions = _list_versions(draft)
        # A worker from before 0.3.0 would ignore these, and give a wrong result.
        new_options = (definition.keeps_tuples, definition.resources, draft.initializer, draft.max_calls_per_child)
        if arguments.is_binary or any(new_options):
            versions[BINARY_VALUES] = BINARY_VALUES_VERSION
        return NewTask(
            kind=draft.route.kind,
            spec=msgspec.to_builtins(self._build_spec(draft, arguments, number, MAX_INLINE_BYTES, batch)),
            meta={NUMBER_KEY: number},
            requires=Requires(labels=labels, versions=versions),
            reward_wei=str(self._options.reward_wei),
            max_attempts=draft.route.get_attempts(definition) or DEFAULT_ATTEMPTS,
            max_run_s=definition.timeout_s,
        )

    def rebuild(self, call: PendingCall) -> NewTask:
        """Return a copy of a call's last task with the code of its route. Only the root has kept its arguments."""
        task = self._client.task(call.replaced[-1])
        labels = (*self._options.labels, *call.route.labels)
        return NewTask(
            kind=task.kind,
            spec=task.spec | {"code": msgspec.to_builtins(call.route.code)},
            meta=task.meta,
            requires=msgspec.structs.replace(task.requires, labels=labels),
            reward_wei=str(self._options.reward_wei),
            max_attempts=task.max_attempts,
            max_run_s=call.definition.timeout_s,
        )

    def _build_spec(
        self,
        draft: Draft,
        arguments: Encoded,
        number: int,
        max_inline_bytes: int,
        batch: dict[int, Blocks] | None = None,
    ) -> Call:
        data = arguments.data
        route = draft.route
        signature = sign_arguments(route.name, data) if arguments.paths and route.is_offered else None
        is_inline = len(data) <= max_inline_bytes
        content: str | ContentRef
        parts: tuple[ArgumentPart, ...] = ()
        if not is_inline:
            content, parts = self._upload(draft, arguments, number, batch)
        elif arguments.is_binary:
            content = base64.b64encode(data).decode()
        else:
            content = data.decode()
        return Call(
            function=route.name,
            arguments=content,
            parts=parts,
            number=number,
            files=arguments.inputs,
            is_deterministic=draft.definition.is_deterministic,
            retries_errors=route.get_attempts(draft.definition) is not None,
            is_base64=is_inline and arguments.is_binary,
            accepts_binary=self._accepts_binary(draft),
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

    def _upload(
        self, draft: Draft, arguments: Encoded, number: int, batch: dict[int, Blocks] | None
    ) -> tuple[ContentRef, tuple[ArgumentPart, ...]]:
        support = self._get_support(draft, max_age_s=math.inf)
        if batch is None or support is None or not support.accepts_parts:
            return self._client.upload_input(self._job, arguments.data), ()
        blocks: Blocks = {}
        uploaded = self.uploader.split(arguments, blocks)
        if blocks:
            batch[number] = blocks
        return uploaded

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

    def _accepts_binary(self, draft: Draft) -> bool:
        """Return whether the root accepts binary results. One that allows sent code does, which saves a request."""
        return draft.route.code is not None or self._get_support(draft, max_age_s=math.inf) is not None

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
