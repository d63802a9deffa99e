"""The parser for messages that other programs push to a queue.

These formats are accepted (see docs/migrating.md for examples):

- a bare ``http://`` or ``https://`` URL;
- scrapy-redis JSON, ``{"url": …, "meta": {…}}``, with an optional ``priority`` from 0 to 9;
- JSON with ``urls``, as for ``POST /v1/tasks``, except that ``kind`` is optional.

An optional ``id`` or ``task_id`` field identifies duplicates. Of a root's export, only the unfinished tasks are
read, without their jobs. Anything else, including pickles and methods other than GET, is rejected with an explanation,
so that a producer's mistakes are visible.
"""

from __future__ import annotations

import codecs
import json
from collections.abc import Iterable, Iterator
from typing import Annotated, Any, Final

import attrs
import msgspec
from msgspec import Meta

from swarm.errors import MalformedInput
from swarm.model import TERMINAL, Status
from swarm.wire import MAX_SUBMISSION_BYTES, MAX_TASK_BYTES, KindText, NewTask, Request, Url, check_storable, decode
from swarm.wire.tasks import URL_KINDS

DEFAULT_KIND: Final = "fetch"
#: The largest task, plus space for ``id``, ``job`` and ``owner``.
MAX_MESSAGE_BYTES: Final = MAX_TASK_BYTES + 1024
#: The first byte of pickle protocols 2 to 5, which scrapy-redis uses for its own requests.
PICKLE_PREFIX: Final = b"\x80"

MessageId = Annotated[str, Meta(min_length=1, max_length=128)]


class _UrlMessage(Request, frozen=True, kw_only=True):
    """A message in the JSON format of scrapy-redis."""

    url: Url
    meta: dict[str, Any] = msgspec.field(default_factory=dict)
    priority: Annotated[int, Meta(ge=0, le=9)] = 5
    kind: KindText | None = None
    spec: dict[str, Any] = msgspec.field(default_factory=dict)
    method: str = "GET"


class _ExportedState(msgspec.Struct, frozen=True):
    job: msgspec.Raw
    is_main: bool = True


class _ExportedLine(msgspec.Struct, frozen=True):
    """The fields that tell whether a line of a root's export is a task to run."""

    kept_key: msgspec.Raw
    status: Status
    state: _ExportedState | None = None


@attrs.frozen(kw_only=True)
class Message:
    """A parsed message.

    Args:
        task: the requested task.
        id: the producer's ID for the message, if any.
    """

    task: NewTask
    id: str | None = None


def parse_message(raw: bytes, *, kind: str = DEFAULT_KIND) -> Message:
    """Parse one message.

    Args:
        raw: the message as it was pushed.
        kind: the default task kind.

    Raises:
        MalformedInput: the message is not in an accepted format.
    """
    if _is_history(raw):
        raise MalformedInput("this line of an export is not a task to run; import jobs with swarm-root queue import")
    return parse_task(raw, kind=kind)


def _read_exported(raw: bytes) -> _ExportedLine | None:
    if b'"kept_key"' not in raw or len(raw) > MAX_SUBMISSION_BYTES:
        return None
    try:
        return decode(raw.removeprefix(codecs.BOM_UTF8), _ExportedLine)
    except MalformedInput:  # it is parsed as any other message
        return None


def _is_history(raw: bytes) -> bool:
    """Check whether a line is a finished task of a root's export, or repeats a task to carry more data."""
    line = _read_exported(raw)
    return line is not None and (line.status in TERMINAL or (line.state is not None and not line.state.is_main))


def _remove_state(raw: bytes) -> bytes:
    if _read_exported(raw) is None:
        return raw
    fields = decode(raw, dict[str, msgspec.Raw])
    return msgspec.json.encode({name: value for name, value in fields.items() if name not in ("status", "state")})


def parse_task(raw: bytes, *, kind: str = DEFAULT_KIND) -> Message:
    """Parse a message like ``parse_message``, but accept every line of a root's export."""
    raw = _remove_state(raw.removeprefix(codecs.BOM_UTF8))
    if len(raw) > MAX_MESSAGE_BYTES:
        raise MalformedInput(f"the message is {len(raw)} bytes long; at most {MAX_MESSAGE_BYTES} are allowed")
    if raw.startswith(PICKLE_PREFIX):
        raise MalformedInput("pickled messages are not supported; push a URL or JSON")
    text = raw.strip()
    if text.startswith((b"http://", b"https://")):
        return Message(task=_validate(decode(json.dumps({"kind": kind, "urls": [_decode_utf8(text)]}), NewTask)))
    if not text.startswith(b"{"):
        raise MalformedInput(f"neither a URL nor a JSON object: {_decode_utf8(text)[:60]!r}")
    fields = decode(text, dict[str, msgspec.Raw])
    raw_id = fields.pop("id", None) or fields.pop("task_id", None)
    message_id = decode(bytes(raw_id), MessageId) if raw_id is not None else None
    if "url" in fields:
        return Message(task=_validate(_parse_url_message(fields, kind)), id=message_id)
    if "urls" not in fields and "kind" not in fields:
        hint = "; this looks like a Celery message, which is not supported" if "headers" in fields else ""
        raise MalformedInput(f"JSON without `url`, `urls` or `kind`{hint}")
    for ignored in ("job", "owner", "kept_key"):
        fields.pop(ignored, None)
    fields.setdefault("kind", msgspec.Raw(msgspec.json.encode(kind)))
    return Message(task=_validate(decode(msgspec.json.encode(fields), NewTask)), id=message_id)


def _parse_url_message(fields: dict[str, msgspec.Raw], kind: str) -> NewTask:
    message = decode(msgspec.json.encode(fields), _UrlMessage)
    if message.method.upper() != "GET":
        raise MalformedInput(f"{message.method[:20]} requests are not supported; use GET")
    return NewTask(
        kind=message.kind or kind, urls=(message.url,), meta=message.meta, priority=message.priority, spec=message.spec
    )


def _validate(task: NewTask) -> NewTask:
    if not task.urls and task.kind in URL_KINDS:
        raise MalformedInput(f"a task of kind {task.kind} needs at least one URL in `urls`")
    error = check_storable(task)
    if error is not None:
        raise MalformedInput(error)
    return task


def _decode_utf8(raw: bytes) -> str:
    try:
        return raw.decode()
    except UnicodeDecodeError as exc:
        raise MalformedInput("the message is not valid UTF-8") from exc


def parse_lines(lines: Iterable[bytes | str]) -> Iterator[Message]:
    """Parse an export line by line, skipping blank lines and finished tasks.

    Raises:
        MalformedInput: a line is not a valid task. The error includes the line number.
    """
    for number, line in enumerate(lines, 1):
        raw = line.encode() if isinstance(line, str) else line
        if raw.removeprefix(codecs.BOM_UTF8).strip() and not _is_history(raw):
            try:
                yield parse_task(raw)
            except MalformedInput as exc:
                raise MalformedInput(f"line {number}: {exc}") from exc
