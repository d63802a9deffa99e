"""The warnings for calls that run without the state that reused calls would have left in their processes."""

from __future__ import annotations

from typing import Final

from swarm.dropin.notices import NOTICES

__all__: list[str] = []


class Losses:
    """The warnings of one pool. Each appears once its writer has been reused, and its reader has run."""

    def __init__(self) -> None:
        self._warnings: Final[set[tuple[str, str, str]]] = set()
        self._reused: Final[set[str]] = set()
        self._run: Final[set[str]] = set()

    def add(self, writer: str, reader: str, warning: str) -> None:
        self._warnings.add((writer, reader, warning))
        self._warn()

    def note_reused(self, function: str) -> None:
        self._reused.add(function)
        self._warn()

    def note_run(self, function: str) -> None:
        self._run.add(function)
        self._warn()

    def _warn(self) -> None:
        for writer, reader, warning in self._warnings.copy():  # another thread may be adding to it
            if writer in self._reused and reader in self._run:
                NOTICES.add(warning)


def describe_repetition(generator: str) -> str:
    return (
        f"New calls may have drawn the same numbers from {generator} as the reused ones.\nGive each call its own seed."
    )


def describe_loss(writer: str, reader: str, name: str) -> str:
    difference = f"Results may differ: {reader}() reads {name}, but the reused calls of {writer}() have not set it."
    return f"{difference}\nTo repeat all calls, run the program without --resume."
