"""The conversion of calls to tasks."""

from __future__ import annotations

import base64
import threading
from typing import TYPE_CHECKING, Final

import msgspec

from swarm.apps.functions.definitions import DEFAULT_AWAY_S
from swarm.apps.functions.paths import sign_arguments
from swarm.apps.functions.pool.calls import MAX_INLINE_INITARGS_BYTES, Draft, PendingCall
from swarm.apps.functions.pool.routes import Route
from swarm.apps.functions.pool.uploads import ArgumentUploader, Blocks
from swarm.client.jobs.job_options import JobOptions
from swarm.content.calls import MAX_INLINE_BYTES, NUMBER_KEY, ArgumentPart, Call, Group, SentCode
from swarm.content.manifest import ContentRef
from swarm.content.serialization.codec import Encoded
from swarm.model import JobId
from swarm.wire import MAX_CALL_RUN_S, NewTask, Requires

if TYPE_CHECKING:
    from swarm.client.client import Client

DEFAULT_ATTEMPTS: Final = 3


class TaskBuilder:
    """The builder of one job's tasks. It uploads large arguments, and is thread-safe."""

    def __init__(self, client: Client, job: JobId, options: JobOptions) -> None:
        self._client: Final = client
        self._job: Final = job
        self._options: Final = options
        self._lock: Final = threading.RLock()
        self._initializers: Final[dict[SentCode | None, Call]] = {}
        self.uploader: Final = ArgumentUploader(client, job)

    def build(self, draft: Draft, number: int, batch: dict[int, Blocks] | None = None) -> NewTask:
        """Return a call's task. Arguments that are added to ``batch`` must be uploaded before it is submitted."""
        group = _describe_group(draft)
        return NewTask(
            kind=draft.route.kind,
            spec=msgspec.to_builtins(self._build_spec(draft, number, MAX_INLINE_BYTES, batch)),
            meta={NUMBER_KEY: number},
            requires=Requires(labels=self.list_labels(draft.route), versions=_list_versions(draft)),
            reward_wei=str(self._options.reward_wei),
            max_attempts=_count_attempts(draft),
            max_run_s=_get_max_run_s(draft.definition.timeout_s, group),
        )

    def rebuild(self, call: PendingCall) -> NewTask:
        """Return a copy of a call's last task with the code of its route. Only the root has kept its arguments."""
        task = self._client.task(call.replaced[-1])
        return NewTask(
            kind=task.kind,
            spec=task.spec | {"code": msgspec.to_builtins(call.route.code), "replaces": task.id},
            meta=task.meta,
            requires=msgspec.structs.replace(task.requires, labels=self.list_labels(call.route)),
            reward_wei=str(self._options.reward_wei),
            max_attempts=task.max_attempts,
            max_run_s=_get_max_run_s(call.definition.timeout_s, msgspec.convert(task.spec, Call).group),
        )

    def list_labels(self, route: Route) -> tuple[str, ...]:
        return (*self._options.labels, *route.labels)

    def _build_spec(
        self, draft: Draft, number: int, max_inline_bytes: int, batch: dict[int, Blocks] | None = None
    ) -> Call:
        arguments = draft.arguments
        data = arguments.data
        route = draft.route
        signature = sign_arguments(route.name, data) if arguments.paths and route.is_offered else None
        is_inline = len(data) <= max_inline_bytes
        content: str | ContentRef
        parts: tuple[ArgumentPart, ...] = ()
        if not is_inline:
            content, parts = self._upload(arguments, number, batch)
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
            is_compared=self._options.is_spot_checked,
            keeps_tuples=route.codec.keeps_tuples,
            initializer=None if draft.initializer is None else self._get_initializer(draft.initializer),
            max_calls_per_child=draft.max_calls_per_child,
            summary=draft.summary,
            avoids=draft.avoids,
            resources=draft.definition.resources,
            away_s=(draft.definition.away_s or DEFAULT_AWAY_S) if draft.definition.checkpoint else None,
            local=route.local,
            signature=signature,
            group=_describe_group(draft),
            code=route.code,
            max_per_worker=route.max_per_worker,
            confirms_errors=route.confirms_errors,
            rejects_gaps=route.is_paid and not route.accepts_gaps,
            relays_output=route.relays_output,
            stamps=None if isinstance(route.stamps, ContentRef) else route.stamps,
            stamps_input=route.stamps if isinstance(route.stamps, ContentRef) else None,
        )

    def _upload(
        self, arguments: Encoded, number: int, batch: dict[int, Blocks] | None
    ) -> tuple[ContentRef, tuple[ArgumentPart, ...]]:
        if batch is None:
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
                self._initializers[code] = self._build_spec(draft, 0, MAX_INLINE_INITARGS_BYTES)
            return self._initializers[code]


def _count_attempts(draft: Draft) -> int:
    return max(1, (draft.route.get_attempts(draft.definition) or DEFAULT_ATTEMPTS) - draft.failed_attempts)


def _describe_group(draft: Draft) -> Group | None:
    if draft.size is None:
        return None
    timeout_s = draft.definition.timeout_s
    return Group(size=draft.size, timeout_s=timeout_s, attempts=_count_attempts(draft), limit_s=draft.limit_s)


def _get_max_run_s(timeout_s: float, group: Group | None) -> float:
    """Return the longest time for which a task's calls can run."""
    if group is not None:
        timeout_s = timeout_s * group.size * group.attempts if group.limit_s is None else timeout_s + group.limit_s
    return min(timeout_s, MAX_CALL_RUN_S)


def _list_versions(draft: Draft) -> dict[str, str]:
    """Return the versions of the functions that a worker must offer. Other workers check them on import."""
    drafts = filter(None, (draft, draft.initializer))
    return {one.route.kind: str(one.definition.version) for one in drafts if one.route.is_offered}
