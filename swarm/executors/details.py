"""The limits and format of an outcome's ``detail`` text."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

__all__: list[str] = []

#: The length limit of ``UrlOutcome.detail``.
MAX_DETAIL_CHARS: Final = 500
_TRACEBACK: Final = "; traceback: "
_CALL: Final = " > "


def clean(detail: str) -> str:
    """Make a message safe to store: replace NUL and lone surrogates, and truncate it to 500 characters."""
    return detail.replace("\0", "�").encode("utf-8", "replace").decode()[:MAX_DETAIL_CHARS]


def join_traceback(error: str, frames: Sequence[str]) -> str:
    """Append frames, outermost first, to an error. The result is one line, because it also appears in tables."""
    return error + _TRACEBACK + _CALL.join(frames) if frames else error


def split_traceback(detail: str) -> tuple[str, list[str]]:
    """Return the error and the frames of a detail, which may have none."""
    error, found, frames = detail.rpartition(_TRACEBACK)
    return (error, frames.split(_CALL)) if found else (detail, [])


def split_exception(detail: str) -> tuple[str, str, list[str]]:
    """Return the type's name, the message and the frames in the detail of an ``executor_error``.

    The name is empty if the detail does not describe an exception.
    """
    error, frames = split_traceback(detail)
    name, _, message = error.partition(": ")
    return (name, message, frames) if name.isidentifier() else ("", error, frames)
