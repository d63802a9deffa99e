"""What the drop-ins tell their program. It may create many pools, so they share their notices."""

from __future__ import annotations

from typing import Final

from swarm.apps.functions.pool.notices import Notices
from swarm.content.environment import Kind

MAX_LISTED: Final = 10
LOCAL_HINT: Final = "To run the calls on this machine instead, use: swarm python --local"
WAIT_HINT: Final = "To start on this machine without waiting, use: swarm python --with-local"
VARIABLE_HINT: Final = "To send a variable, use swarm python --env NAME, or env=[NAME]."
_FILES_HINT: Final = "To share them, add --files {path} before the script's name, or files=[...]."


NOTICES: Final = Notices(
    {
        Kind.MODULE: "Import them by name in the function.",
        Kind.PATH: "To share them, add --read {path} before the script's name, or read=[...].\n"
        "If calls also write there, use --files or files=[...] instead.",
        Kind.DESTINATION: _FILES_HINT,
        Kind.PROGRAM: "To send them, install them in the program's environment, with pip or conda.",
        Kind.READ_ONLY: _FILES_HINT,
        Kind.VARIABLE: VARIABLE_HINT,
        Kind.WRITTEN: _FILES_HINT,
    }
)


def warn_of_divided_chunk(function: str) -> None:
    NOTICES.add(
        f"Calls of {function}() have run twice, first on a worker that is not isolated, "
        "because one may have changed an object that its chunk shares.\n"
        "To keep each chunk in one process, pass a chunksize."
    )
