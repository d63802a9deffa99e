"""The description of an executor's exception that is sent to the root.

Requesters can read it and archives keep it, so it must not reveal the worker's directories, source code or secrets.
"""

from __future__ import annotations

import re
import traceback
from collections.abc import Iterator, Mapping
from itertools import groupby
from pathlib import PurePath
from types import FrameType
from typing import Final
from urllib.parse import unquote, urlsplit

from swarm.executors.details import MAX_DETAIL_CHARS, join_traceback
from swarm.system.process.exception_groups import leaf_exceptions
from swarm.system.text.secrets import MASK, is_sensitive_name, mask_secrets
from swarm.wire import TaskBody

#: The number of frames kept from the executor's own package, and from the libraries that it calls.
MAX_FRAMES: Final = 3
#: The frames' share of the detail, which leaves room for the message and a hint.
MAX_FRAMES_CHARS: Final = 260
#: A shorter value would also match ordinary words and numbers.
MIN_SECRET_CHARS: Final = 6
#: Searching for secrets is slow, and the rest of a longer message is not sent anyway.
_MAX_SEARCHED_CHARS: Final = 4 * MAX_DETAIL_CHARS
#: The modules that call an executor, whose frames say nothing about its error.
_CALLERS: Final = re.compile(
    r"swarm\.(worker\.execute|executors\.(families|function)|apps\.functions\.child|apps\.programs\.[\w.]+)"
    r"|swarm\.apps\.each\.running"
    r"|(trio|outcome)(\..*)?|asyncio\.(base_)?events"
)
#: The directories of an absolute path. They may contain spaces if the path is quoted.
_DIRECTORIES: Final = re.compile(
    r"""(?<=['"])(?:/[^/'"]+)+(?=/)|(?:(?<![^\s(\[<`=,:])|(?<=://)|(?<=:///))(?:/[^/\s'"]+)+(?=/)"""
)
_HINTS: Final = {
    "no running event loop|no current event loop|unrecognized yield message": (
        "task functions run under trio, not asyncio: use trio or anyio, or call asyncio.run() in a plain def"
    ),
    "'coroutine' object|not JSON serializable: coroutine": "a call lacks await; tools need an async def",
}


def describe_exception(error: BaseException, task: TaskBody | None, environment: Mapping[str, str]) -> str:
    """Return an exception's type, message and last frames, within the length limit of a detail.

    The values of the task's credentials and of the secret variables in ``environment`` are masked. ``task`` is None
    in a child process, which has no credentials and to which the hints for plugins do not apply.
    """
    if isinstance(error, BaseExceptionGroup):  # from a nursery
        error = next(iter(leaf_exceptions(error)), error)
    message = mask_message(read_message(error), task, environment)
    summary = type(error).__name__ + (f": {message}" if message else "")
    hint = None if task is None else find_hint(error)
    ending = join_traceback(f" ({hint})" if hint else "", list_frames(error))
    room = MAX_DETAIL_CHARS - len(ending)
    return (summary if len(summary) <= room else summary[: room - 1] + "…") + ending


def mask_message(message: str, task: TaskBody | None, environment: Mapping[str, str]) -> str:
    """Return the start of an error message as one line, without directories or secrets."""
    message = _hide_secrets(message, task, environment)
    return mask_secrets(_DIRECTORIES.sub("…", " ".join(message[:_MAX_SEARCHED_CHARS].split())))


def mask_text(text: str, environment: Mapping[str, str]) -> str:
    """Return a text without directories or secrets. Its lines and spacing stay."""
    lines = _hide_secrets(text, None, environment).split("\n")
    return "\n".join(mask_secrets(_DIRECTORIES.sub("…", line)) for line in lines)


def _hide_secrets(text: str, task: TaskBody | None, environment: Mapping[str, str]) -> str:
    """Mask the values of a task's credentials and of the environment's secret variables."""
    for secret in sorted(_list_secrets(task, environment), key=len, reverse=True):
        if len(secret) >= MIN_SECRET_CHARS:
            text = text.replace(secret, MASK)
    return text


def find_hint(error: BaseException) -> str | None:
    """Return the remedy for a common mistake whose own message does not give one."""
    message = read_message(error)
    return next((hint for pattern, hint in _HINTS.items() if re.search(pattern, message)), None)


def read_message(error: BaseException) -> str:
    """Return an exception's message, or an empty string if it cannot be converted to one."""
    try:
        return str(error)
    except Exception:  # noqa: BLE001 -- a bug in a plugin's __str__ must not stop the worker
        return ""


def _list_secrets(task: TaskBody | None, environment: Mapping[str, str]) -> Iterator[str]:
    # These two shell variables hold directories, although their names suggest passwords.
    yield from (
        value for name, value in environment.items() if is_sensitive_name(name) and name not in ("PWD", "OLDPWD")
    )
    if task is None:
        return
    yield from (cookie.value or "" for cookie in task.cookies or ())
    if (request := task.request) is not None:
        yield from (*request.headers.values(), *request.cookies.values())
        yield request.body.decode(errors="replace")
        for name, value in request.headers.items():
            if is_sensitive_name(name):  # such as the token after "Bearer"
                yield value.rpartition(" ")[2]
        if request.proxy:
            password = urlsplit(request.proxy).password or ""
            yield from (request.proxy, password, unquote(password))


def list_frames(error: BaseException) -> list[str]:
    """Return the last frames in the executor's package, then the last one in each library that it called."""
    steps = [step for step in traceback.walk_tb(error.__traceback__) if not _CALLERS.fullmatch(_get_module(step[0]))]
    packages = [
        [f"{_get_file(frame)}:{line} in {frame.f_code.co_name}" for frame, line in group]
        for _, group in groupby(steps, key=lambda step: _get_module(step[0]).partition(".")[0])
    ]
    if not packages:
        return []
    own, called = packages[0][-MAX_FRAMES:], [frames[-1] for frames in packages[1:]][-MAX_FRAMES:]
    while len(join_traceback("", own + called)) > MAX_FRAMES_CHARS:
        del (called if called and len(own) <= 1 else own)[0]  # the last own frame is the most useful one
    return own + called


def _get_module(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__"))


def _get_file(frame: FrameType) -> str:
    """Return the path of a frame's file, starting at its top-level package."""
    path, module = PurePath(frame.f_code.co_filename), _get_module(frame).split(".")
    packages = module if path.stem == "__init__" else module[:-1]
    return "/".join([*packages, path.name])
