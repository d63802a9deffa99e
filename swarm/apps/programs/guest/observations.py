"""The versions of what a local process has read, divided into those of single calls and those of all later ones."""

from __future__ import annotations

import contextlib
import math
import os
from collections.abc import Callable, Sequence
from typing import Final

from swarm.apps.functions.inputs import Arguments, Inputs, read_arguments
from swarm.apps.programs.guest.budget import Budget
from swarm.apps.programs.resuming.contents import (
    DIGESTED_BYTES_PER_S,
    FREE_DIGESTS_S,
    digest_version,
    estimate_digest_s,
)
from swarm.apps.programs.resuming.records import ABSENT, CONTENT_KINDS, Digested, Identity, Observation, Record, observe

#: With less time left than this, a process no longer tells its calls' inputs apart.
_DIVIDING_S: Final = 0.05
#: Inputs are digested only with more time left than this, because that is the least important part of the record.
_DIGESTING_S: Final = 0.07


class Observations:
    """The observations of this process.

    Attributes:
        lasting: The new ones that count for all later calls. The witness empties this and the following.
        own: The others that count for each call of the task, by its index.
        earlier: The versions that a supervised call has found, by their path and by whether it listed that.
        misses: The number of times that a path was missing.
        directory: The first working directory, with a slash at its end.
    """

    def __init__(self, budget: Budget, started_ns: int, save: Callable[[Record], object]) -> None:
        self.lasting: list[Observation] = []
        self.own: dict[int, list[Observation]] = {}
        self.earlier: dict[tuple[str, bool], Identity] = {}
        self.misses = 0
        self.directory = ""
        with contextlib.suppress(OSError):  # the working directory is gone
            self.directory = f"{os.getcwd()}/"
        self._budget: Final = budget
        self._started_ns: Final = started_ns
        self._save: Final = save
        self._latest: Final[dict[tuple[str, bytes], Observation]] = {}
        self._undigested: list[Observation] = []
        self._digests_s = 0.0
        self._inputs: Inputs[Observation] | None = Inputs()
        self._arguments: Arguments | None = None
        self._current: set[Observation] = set()
        self._kept: Final[set[Observation]] = set()
        #: Those that have counted for single calls only.
        self._divided: Final[set[Observation]] = set()

    def find_read(self, path: str) -> Identity:
        """Return the version of a file that was read last, or ``ABSENT``."""
        observation = self._latest.get(("file", os.fsencode(path)))
        return ABSENT if observation is None else observation.identity

    def list_current(self) -> list[str]:
        return [os.fsdecode(observation.name) for observation in self._current.copy()]

    def add(self, kind: str, text: str, *, is_lasting: bool) -> None:
        name = os.fsencode(text)
        present = observe(kind, name, math.inf)
        identity = self.earlier.get((text, kind == "directory"), present)
        self.misses += identity == ABSENT
        observation = self._latest.get((kind, name))
        if observation is None or not _is_same(observation.identity, identity):
            # The resumed program may write the file again, and this version may be gone when the task ends.
            is_new = identity == present and identity.changed_ns >= self._started_ns
            if is_new and identity.size_bytes < self._budget.count_left_s() / 2 * DIGESTED_BYTES_PER_S:
                identity = observe(kind, name, 0)
            observation = self._latest[kind, name] = Observation(kind, name, identity)
            if kind in CONTENT_KINDS and identity.digest is None and identity.size_bytes >= 0:
                self._undigested.append(observation)
        if is_lasting or self._inputs is None:
            self._keep(observation)
        elif observation not in self._kept:
            self._current.add(observation)

    def start_call(self, call: Sequence[object]) -> None:
        """Begin a call, given its function and arguments. It may change them, and so hide that it names an input."""
        self._arguments = None
        if self._divided and self._inputs is not None:
            self._arguments = read_arguments(*call or [None])

    def end_call(self, index: int, call: Sequence[object]) -> bool:
        """Finish a call, and return whether it has read inputs of its own."""
        if self._inputs is None or not (self._current or self._divided):
            return False
        current = self._current
        self._current = set()
        if self._budget.count_left_s() < _DIVIDING_S:
            self._inputs = None
            for observation in self._divided | current:
                self._keep(observation)
            return False
        paths = {one: os.fsdecode(one.name).removeprefix(self.directory) for one in current}
        own, lasting = self._inputs.add_call(self._arguments or read_arguments(*call or [None]), paths)
        for observation in lasting:
            self._keep(observation)
        self._divided.update(own)
        self.own[index] = list(own)
        return not own.isdisjoint(current)

    def digest_inputs(self) -> None:
        """Save the digests of the files that have been read, as far as there is time, so that a touch is no change."""
        observations = self._undigested
        self._undigested = []
        left_s = min(
            self._budget.count_left_s() - _DIGESTING_S, FREE_DIGESTS_S + self._budget.earned_s - self._digests_s
        )
        files: dict[bytes, Identity] = {}
        for observation in observations:
            if (cost_s := estimate_digest_s(observation.identity)) < left_s:
                left_s -= cost_s
                self._digests_s += cost_s
                files |= digest_version(observation.name, observation.identity)
        if files:
            self._save(Digested(files))

    def _keep(self, observation: Observation) -> None:
        if observation not in self._kept:
            self._kept.add(observation)
            self.lasting.append(observation)


def _is_same(known: Identity, present: Identity) -> bool:
    """Compare two identities, of which only the first may have a file's digest."""
    return known.has_stamp(present) and present.digest in (None, known.digest)
