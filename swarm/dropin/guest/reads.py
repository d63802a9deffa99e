"""The division of a local process's observations into those of single calls, and those of all later ones."""

from __future__ import annotations

import contextlib
import os
from typing import Any, Final

from swarm.dropin.resuming.records import Observation
from swarm.functions.inputs import Inputs, read_arguments

__all__: list[str] = []


class Reads:
    """The observations of this process.

    Attributes:
        lasting: The new ones that count for all later calls. The witness empties this and the following.
        own: The others that count for each call of the task, by its index.
    """

    def __init__(self) -> None:
        self.lasting: list[Observation] = []
        self.own: dict[int, list[Observation]] = {}
        self._inputs: Inputs[Observation] | None = Inputs()
        self._current: set[Observation] = set()
        self._kept: Final[set[Observation]] = set()
        #: Those that have counted for single calls only.
        self._divided: Final[set[Observation]] = set()
        self._start = ""
        with contextlib.suppress(OSError):  # the working directory is gone
            self._start = f"{os.getcwd()}/"

    def add(self, observation: Observation, *, is_lasting: bool) -> None:
        if observation in self._kept:
            return
        if is_lasting or self._inputs is None:
            self._kept.add(observation)
            self.lasting.append(observation)
        else:
            self._current.add(observation)

    def end_call(self, index: int, call: Any) -> bool:
        """Finish a call, given its function and arguments. Return whether the next must observe its files again."""
        if self._inputs is None or not (self._current or self._divided):
            return False
        current = self._current
        self._current = set()
        paths = {one: os.fsdecode(one.name).removeprefix(self._start) for one in current}
        own, lasting = self._inputs.add_call(read_arguments(*call or [None]), paths)
        for observation in lasting:
            self.add(observation, is_lasting=True)
        self._divided.update(own)
        self.own[index] = list(own)
        return not own.isdisjoint(current)

    def stop_dividing(self) -> None:
        """Let everything count for all later calls, which takes less time."""
        if self._inputs is not None:
            self._inputs = None
            for observation in self._divided | self._current:
                self.add(observation, is_lasting=True)
