"""The format of a task that calls a ``@swarm.task`` function.

Each call is one task without URLs. Each function has its own kind, and the task requires the function's version in
``requires.versions``. The result has one outcome with one record, ``{"result": VALUE}``. Values are encoded by
``swarm.content.call_values``.
"""

from __future__ import annotations

import hashlib
import re
from typing import Final

import msgspec

from swarm.content.call_values import InputFile
from swarm.content.manifest import ContentRef
from swarm.wire import Count

__all__: list[str] = []

KIND_PREFIX: Final = "fn."
#: The key of the return value in a result's record.
RESULT_KEY: Final = "result"
#: The key of the call's number in a task's ``meta``.
NUMBER_KEY: Final = "call"
#: Larger arguments are uploaded as an input of the job.
MAX_INLINE_BYTES: Final = 16 * 1024

_PLAIN_NAME: Final = re.compile(r"[a-z0-9_.]{1,37}")


class Call(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The spec of a task that calls a function."""

    #: The function's module and name, such as ``words.count_words``.
    function: str
    #: Counts a job's calls from 0. It keeps calls with equal arguments from being deduplicated.
    number: Count
    #: The JSON document ``[ARGS, KWARGS]``, or a reference to it. As text, it is stored and forwarded unchanged.
    arguments: str | ContentRef
    #: The files among the arguments.
    files: tuple[InputFile, ...] = ()
    #: Equal arguments always give equal results, so another worker can check a result.
    is_deterministic: bool = False
    #: An exception fails only the attempt. By default, it fails the task.
    retries_errors: bool = False

    @property
    def inputs(self) -> tuple[ContentRef, ...]:
        """The uploaded content that the call needs."""
        refs = [ContentRef(file.cid, file.size_bytes) for file in self.files]
        if isinstance(self.arguments, ContentRef):
            refs.append(self.arguments)
        return tuple(dict.fromkeys(refs))


def name_kind(function: str) -> str:
    """Return the task kind of a function. A name that does not fit a kind is shortened and given a digest."""
    if _PLAIN_NAME.fullmatch(function):
        return KIND_PREFIX + function
    readable = re.sub(r"[^a-z0-9_.]", "_", function.lower())[-26:].lstrip(".")
    return f"{KIND_PREFIX}{readable}-{hashlib.sha256(function.encode()).hexdigest()[:10]}"


def is_call(kind: str, *, has_urls: bool) -> bool:
    """Return whether a task calls a ``@swarm.task`` function. A plugin may have such a kind, but with URLs."""
    return not has_urls and kind.startswith(KIND_PREFIX)
