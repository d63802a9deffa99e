"""The format of a task that calls a ``@swarm.task`` function.

A call, or a ``Group`` of calls, is one task without URLs. Each function has its own kind, and the task requires the
function's version in ``requires.versions``. The result has one outcome with one record, which
``swarm.content.serialization`` encodes.

There are two exceptions. A pool's local worker runs any function of its program, under ``LOCAL_KIND``. A worker with
``--accept-code`` runs any function whose code comes with the call, under ``CODE_KIND``.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Container, Iterable, Mapping, Sequence
from typing import Annotated, Any, Final

import msgspec

from swarm.content.call_values import InputFile
from swarm.content.environment import PythonVersion
from swarm.content.locations import Location
from swarm.content.manifest import ContentRef
from swarm.ipfs.cid import Link, is_raw, link_leaves
from swarm.model import Cid
from swarm.system.text.ids import FULL_ID
from swarm.wire import Count
from swarm.wire.tasks import MAX_AWAY_S
from swarm.wire.workers import Resources

KIND_PREFIX: Final = "fn."
#: A function's name always has a dot, so no function has these kinds.
LOCAL_KIND: Final = KIND_PREFIX + "local"
CODE_KIND: Final = KIND_PREFIX + "code"
#: The function name of all calls of ``swarm each``.
COMMAND_FUNCTION: Final = "swarm.each"
#: A worker with such labels accepts code only from the requesters that they name.
SENDER_LABEL_PREFIX: Final = "code-from:"
#: A worker with this label runs sent code in a sandbox without the network, so a call there has no side effects.
ISOLATED_LABEL: Final = "code-isolated"
#: A worker has this label if its calls use the caller's own directory and environment.
IN_PLACE_LABEL: Final = "sandbox:in-place"
#: A worker has this label if its calls can run under the supervisor (``swarm.apps.functions.supervisor``).
SUPERVISED_LABEL: Final = "code-supervised"
#: How screens describe the senders that a worker without such labels accepts.
ANY_SENDER: Final = "any allowed requester"
#: The key of the return value in a result's record.
RESULT_KEY: Final = "result"
#: The key of the call's number in a task's ``meta``.
NUMBER_KEY: Final = "call"
#: Larger arguments are uploaded as an input of the job.
MAX_INLINE_BYTES: Final = 16 * 1024
#: The number of calls in one task.
MAX_GROUP_SIZE: Final = 100_000
#: Every call repeats its stamps, so larger ones are uploaded once.
MAX_INLINE_STAMPS_BYTES: Final = 512


_PLAIN_NAME: Final = re.compile(r"[a-z0-9_.]{1,37}")


class LocalCall(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What a local worker needs to know about a function, because it has imported none."""

    #: The Unix socket at which the pool starts child processes.
    starter: str
    location: Location
    #: The version of a task function. Other functions have none.
    version: str | None = None


class SentCode(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The code of a call."""

    #: An input in the format of ``swarm.apps.functions.code.bundle``. Its CID is the code's version.
    bundle: ContentRef
    location: Location
    #: The version of a task function. Other functions have none.
    version: str | None = None
    #: The version of Python to use if the worker can.
    python: PythonVersion | None = None
    #: No other version will do. The task must also require that version's label.
    needs_python: bool = False
    #: The value of ``PYTHONHASHSEED``. By default, each process has its own.
    hash_seed: Annotated[int, msgspec.Meta(ge=0, lt=2**32)] | None = None
    #: The shared files (``swarm.ipfs.file_archive``). The task must also require ``LAYOUT_LABEL``.
    snapshot: ContentRef | None = None
    #: A random value that only successive jobs of one program share. A worker may give this job the sandboxes of those
    #: before it, with new processes (``swarm.apps.functions.renewal``).
    reuse_key: Annotated[str, msgspec.Meta(max_length=64)] | None = None
    #: The archive of the bundle's installation (``swarm.content.installed``).
    installed: ContentRef | None = None
    #: The sandbox's root directory is writable, and is on the worker's disk. The bundle must have no layout.
    is_on_disk: bool = False


class ArgumentPart(msgspec.Struct, frozen=True, omit_defaults=True):
    """A range of a call's encoded arguments that is an input of its own."""

    content: ContentRef
    #: The worker keeps it for other calls. Otherwise, it is a single block.
    is_cached: bool = False


class Group(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Consecutive calls that share a task (``swarm.content.call_groups``). The task has the first one's number."""

    size: Annotated[int, msgspec.Meta(ge=1, le=MAX_GROUP_SIZE)]
    #: These apply to each call.
    timeout_s: Annotated[float, msgspec.Meta(gt=0)]
    attempts: Annotated[int, msgspec.Meta(ge=1, le=20)]
    #: An automatic group starts no call after this time. Without it, the group is a chunk, and all of its calls run.
    limit_s: Annotated[float, msgspec.Meta(gt=0)] | None = None


class Call(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The spec of a task that calls a function."""

    #: The function's module and name, such as ``words.count_words``.
    function: str
    #: Counts a job's calls from 0. It keeps calls with equal arguments from being deduplicated.
    number: Count
    #: The encoded arguments, or a reference to them. As text, they are stored and forwarded unchanged.
    arguments: str | ContentRef
    #: The files among the arguments.
    files: tuple[InputFile, ...] = ()
    #: Equal arguments always give equal results, so another worker can check a result.
    is_deterministic: bool = False
    #: An exception fails only the attempt. By default, it fails the task.
    retries_errors: bool = False
    #: ``arguments`` is the binary encoding in base64.
    is_base64: bool = False
    #: The result may be compared with another worker's, so its sets are sorted, and it is JSON if possible.
    is_compared: bool = False
    keeps_tuples: bool = False
    #: It runs once in each process, before the job's first call there.
    initializer: Call | None = None
    #: A process is replaced once it has run this many of the job's calls.
    max_calls_per_child: int | None = None
    #: What the call reserves. By default, it takes one core.
    resources: Resources | None = None
    local: LocalCall | None = None
    #: Lets paths among the arguments name files of a worker that runs as the same user (``apps.functions.paths``).
    signature: str | None = None
    code: SentCode | None = None
    #: The caller's modules or globals, which a worker compares with its own (``swarm.apps.functions.stamps``).
    stamps: dict[str, str] | None = None
    stamps_input: ContentRef | None = None
    #: All of the output of sent code goes to the caller (``swarm.content.transcripts``).
    relays_output: bool = False
    #: An exception is repeated on another worker, unless its own has completed the function in this job.
    confirms_errors: bool = False
    #: A gap that the worker can recognize by itself fails the task, so that the caller neither gets nor pays for it.
    rejects_gaps: bool = False
    #: The root lets one worker hold at most this many of the job's calls that have such a limit.
    max_per_worker: Annotated[int, msgspec.Meta(ge=1)] | None = None
    #: What screens show after the function's name if the arguments are pickled, such as ``(3, k=2) and 9 more``.
    summary: str | None = None
    #: The addresses of the workers that decline this call, because it is a copy of one for which they are too slow.
    avoids: tuple[str, ...] = ()
    #: The inputs that the root block of ``arguments`` links to.
    parts: Annotated[tuple[ArgumentPart, ...], msgspec.Meta(max_length=100)] = ()
    group: Group | None = None
    #: If set, the call has a checkpoint, and its lease lasts this much longer than usual.
    away_s: Annotated[float, msgspec.Meta(gt=0, le=MAX_AWAY_S)] | None = None
    #: An earlier task of the same calls. If it has completed or failed, the root gives it the reason ``replaced``.
    replaces: str | None = None

    @property
    def entry(self) -> str:
        """The function that a child calls. For a drop-in, it is a wrapper, and ``function`` is only shown."""
        origin = self.local or self.code
        return self.function if origin is None else f"{origin.location.module}.{origin.location.name}"

    @property
    def is_task(self) -> bool:
        """True if the function has the ``task`` decorator. A worker with ``--tasks`` runs no others."""
        origin = self.local or self.code
        return origin is None or origin.version is not None

    @property
    def inputs(self) -> tuple[ContentRef, ...]:
        """The uploaded content that the call needs."""
        refs = [ContentRef(file.cid, file.size_bytes) for file in self.files]
        refs += (part.content for part in self.list_parts())
        if self.stamps_input is not None:
            refs.append(self.stamps_input)
        if self.code is not None:
            refs += filter(None, (self.code.bundle, self.code.snapshot, self.code.installed))
        if self.initializer is not None:
            refs += self.initializer.inputs
        return tuple(dict.fromkeys(refs))

    def list_parts(self) -> tuple[ArgumentPart, ...]:
        """Return the inputs that make up the arguments. Inline arguments have none."""
        if isinstance(self.arguments, str):
            return ()
        return self.parts or (ArgumentPart(self.arguments, is_cached=not is_raw(self.arguments.cid)),)


def link_parts(parts: Sequence[ArgumentPart]) -> tuple[ContentRef, dict[Cid, bytes]]:
    """Return the file that consists of these parts, and the node that links them."""
    links = [Link(part.content.cid, part.content.size_bytes) for part in parts]
    root, nodes = link_leaves(links)
    return ContentRef(root, sum(link.size_bytes for link in links)), dict(nodes)


def name_kind(function: str) -> str:
    """Return the task kind of a function. A name that does not fit a kind is shortened and given a digest."""
    if _PLAIN_NAME.fullmatch(function):
        return KIND_PREFIX + function
    readable = re.sub(r"[^a-z0-9_.]", "_", function.lower())[-26:].lstrip(".")
    return f"{KIND_PREFIX}{readable}-{hashlib.sha256(function.encode()).hexdigest()[:10]}"


def is_call(kind: str, *, has_urls: bool) -> bool:
    """Return whether a task calls a ``@swarm.task`` function. A plugin may have such a kind, but with URLs."""
    return not has_urls and kind.startswith(KIND_PREFIX)


def accepts_sender(labels: Iterable[str], requester: str | None) -> bool:
    """Return whether a worker that offers ``CODE_KIND``, and has these labels, accepts a requester's code."""
    names = list_senders(labels)
    return requester is not None and (not names or requester in names)


def list_senders(labels: Iterable[str]) -> list[str]:
    """Return the requesters to which a worker's labels limit sent code. There are none if it has no such limit."""
    return sorted(
        {label.removeprefix(SENDER_LABEL_PREFIX) for label in labels if label.startswith(SENDER_LABEL_PREFIX)}
    )


def describe_senders(kinds: Container[str], labels: Iterable[str]) -> str | None:
    """Return the words that complete "accepts code from" for a worker, or None if it accepts none."""
    if CODE_KIND not in kinds:
        return None
    return ", ".join(list_senders(labels)) or ANY_SENDER


def list_functions(kinds: Mapping[str, str]) -> dict[str, str]:
    """Return the version of each function among a worker's task kinds. Long names are as in ``name_kind``."""
    offered = sorted(kind for kind in kinds if kind.startswith(KIND_PREFIX) and kind != CODE_KIND)
    return {kind.removeprefix(KIND_PREFIX): kinds[kind] for kind in offered}


def name_function(kind: str, spec: Mapping[str, Any]) -> str:
    """Return the name of a call's function as in ``list_functions``. The kind does not have it if the code is sent."""
    function = spec.get("function")
    if kind == CODE_KIND and isinstance(function, str):
        kind = name_kind(function)
    return kind.removeprefix(KIND_PREFIX)


def read_away_s(spec: Mapping[str, Any]) -> float | None:
    """Return a call's ``away_s``. The worker fails a call whose spec is invalid."""
    away_s = spec.get("away_s")
    return float(away_s) if isinstance(away_s, int | float) and 0 < away_s <= MAX_AWAY_S else None


def read_replaced_task(kind: str, spec: Mapping[str, Any]) -> str | None:
    """Return the ``replaces`` of a call of sent code, if that is a task's ID."""
    task = spec.get("replaces")
    return task if kind == CODE_KIND and isinstance(task, str) and FULL_ID.fullmatch(task) else None


def read_bundle(kind: str, spec: Mapping[str, Any]) -> str | None:
    """Return the CID of the code that a task brings, or None if it brings none or its spec is invalid."""
    if kind != CODE_KIND:
        return None
    try:
        return msgspec.convert(spec.get("code"), SentCode).bundle.cid
    except msgspec.ValidationError:
        return None
