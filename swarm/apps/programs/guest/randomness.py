"""The observation of whether repeated runs of a call draw random numbers that they have not seeded."""

from __future__ import annotations

import contextlib
import pickle
import random
import sys
from collections.abc import Iterator
from typing import Any, Final

#: The functions that return the state of a global generator, by their module.
_STATE_READERS: Final = {"random": "getstate", "numpy.random": "get_state", "torch": "get_rng_state"}


class Randomness:
    """The observer of some runs of one call. Without ``is_wanted``, it does nothing."""

    def __init__(self, *, is_wanted: bool) -> None:
        self.watch: Final = self._watch if is_wanted else contextlib.nullcontext
        self._states: Final[set[bytes]] = set()
        self._has_used_entropy = False

    def list_verdicts(self) -> list[bool]:
        """Return whether the numbers are unseeded, or an empty list if no run was observed.

        A call that seeds the global generators, or does not use them, always leaves them in the same state.
        """
        return [self._has_used_entropy or len(self._states) > 1] if self._states else []

    @contextlib.contextmanager
    def _watch(self) -> Iterator[None]:
        module: Any = random
        read_entropy = module._urandom

        def note_entropy(size: int) -> Any:
            # Importing a library may create its global generator, so only a later run counts.
            self._has_used_entropy |= bool(self._states)
            return read_entropy(size)

        module._urandom = note_entropy  # NumPy's new generators and the secrets module get their seeds from this
        try:
            yield
        finally:
            module._urandom = read_entropy
        states = [
            getattr(sys.modules[name], reader)() for name, reader in _STATE_READERS.items() if name in sys.modules
        ]
        # The pickle of a tensor has its address.
        self._states.add(pickle.dumps([state.tolist() if hasattr(state, "tolist") else state for state in states]))
