"""The decision whether workers may have a call. Other modules only find obstacles, and report them here."""

from __future__ import annotations

import collections
import threading
from typing import Final

from swarm.dropin import reasons
from swarm.dropin.calls import Call
from swarm.dropin.counts import POOLS
from swarm.dropin.notices import LOCAL_HINT, NOTICES
from swarm.dropin.placement import Placement
from swarm.dropin.reasons import NeedsThisMachine, Obstacle
from swarm.errors import ConfigurationError
from swarm.formatting.counts import number_of

#: Workers stop getting a function once they have failed it in the same way this often.
MAX_STRIKES: Final = 3
#: A private file usually concerns only some calls, so such failures must exceed the workers' results by this many.
_MAX_EXCESS_REFUSALS: Final = 10


class Router:
    """The router of one pool. Among the calls that it admits, the scheduler chooses by timings alone.

    Args:
        placement: The lanes that the user allows.

    Attributes:
        stopped: The functions that workers no longer get.
        obstacle: The pool's first obstacle, with the subject that it has kept here.
    """

    def __init__(self, placement: Placement) -> None:
        self.placement: Final = placement
        self.stopped: Final[set[str]] = set()
        self.obstacle: tuple[str, Obstacle] | None = None
        self._spoiled: Final[set[str]] = set()
        #: The warnings that wait for ``release_caveats``, or None once that has been called.
        self._caveats: dict[str, None] | None = {}
        self._lock: Final = threading.RLock()
        self._strikes: Final[collections.Counter[tuple[str, str]]] = collections.Counter()

    def admits(self, call: Call) -> bool:
        """Return whether workers may have a call."""
        if call.is_staying or not call.is_prepared:
            return False
        if call.repeated:
            return False  # only the own lane can restore the objects that it shares
        return self.admits_function(call.context.name)

    def admits_function(self, function: str) -> bool:
        return function not in self.stopped and not self.is_spoiled(function)

    def is_spoiled(self, function: str) -> bool:
        """Return whether every attempt of a function that can be repeated must be. A difference outlasts its pool."""
        return function in self._spoiled or (self.placement.falls_back and function in POOLS.differing)

    def refuse(self, obstacle: Obstacle) -> None:
        """Stop the sending of globals with which workers could give other results. If calls cannot move, only warn."""
        if self.placement.falls_back:
            raise NeedsThisMachine(obstacle)
        self.add_caveat(f"the pool uses {obstacle.cause}.", obstacle.remedy)

    def add_caveat(self, difference: str, remedy: str = "") -> None:
        """Warn of a difference that matters only if a worker's result counts. All calls may yet run here."""
        message = f"Results may differ: {difference}\n{remedy}".rstrip()
        with self._lock:
            if self._caveats is not None:
                self._caveats[message] = None
                return
        NOTICES.add(message)

    def release_caveats(self) -> None:
        """Log the caveats, and any later ones at once."""
        with self._lock:
            messages = self._caveats or {}
            self._caveats = None
        for message in messages:
            NOTICES.add(message)

    def record(self, subject: str, obstacle: Obstacle, *, is_explained: bool = True) -> None:
        """Remember an obstacle for the verdict. ``is_explained`` says that a notice describes it."""
        POOLS.add_obstacle(subject, obstacle, is_explained=is_explained)
        if self.obstacle is None and obstacle.kind is not None:
            self.obstacle = (subject, obstacle)

    def keep_pool(self, subject: str, error: BaseException) -> None:
        """Say why no later call can be sent, or raise the error if such calls may not run here."""
        if isinstance(error, ConfigurationError) and not self.placement.falls_back:
            raise error
        obstacle = reasons.describe_error(error)
        self.record(subject, obstacle)
        POOLS.staying[subject] = obstacle.headline
        NOTICES.add(obstacle.explain(subject))

    def keep_secret(self, function: str, error: ConfigurationError) -> None:
        """Do the same for one call that has a secret. Other calls of its function may have none."""
        if not self.placement.falls_back:
            raise error from None
        self.record(f"{function}()", reasons.describe_error(error))
        NOTICES.add(reasons.describe_error(error).explain(f"A call of {function}()"), key=f"{function} has a secret")

    def keep_call(self, function: str, obstacle: Obstacle) -> None:
        """Say once why a call runs on this machine, and stop offering a function that keeps failing."""
        if obstacle.kind is None:
            return
        self.record(f"{function}()", obstacle, is_explained=function not in self.stopped)
        if obstacle.spoils_others:
            self._spoiled.add(function)
            POOLS.staying[f"{function}()"] = obstacle.headline
            notice = f"{obstacle.explain(f'{function}()')}\n{_describe_applied(POOLS.applied[function])}"
            NOTICES.add(notice, key=f"{function} stays for {obstacle.kind}")
            return
        with self._lock:
            if function in self.stopped:
                return
            self._strikes[function, obstacle.kind] += 1
            strikes = self._strikes[function, obstacle.kind]
            is_last = obstacle.is_final or strikes >= _count_allowed_strikes(function, obstacle)
            if is_last:
                self.stopped.add(function)
                POOLS.staying[f"{function}()"] = obstacle.headline
        if strikes == 1:
            subject = f"{function}()" if is_last else f"A call of {function}()"
            NOTICES.add(obstacle.explain(subject), key=f"{function} stays for {obstacle.kind}")
        elif is_last:
            NOTICES.add(f"All further calls of {function}() run on this machine.")


def _count_allowed_strikes(function: str, obstacle: Obstacle) -> int:
    if obstacle.kind == reasons.PRIVATE_FILE.kind:
        return POOLS.applied[function] + _MAX_EXCESS_REFUSALS
    return MAX_STRIKES


def _describe_applied(count: int) -> str:
    if not count:
        return "No result from a worker has been used. Those calls run again here."
    results = number_of(count, "result", grouped=True)
    return (
        f"The program already has {results} from workers, which may be wrong. The others run again here.\n{LOCAL_HINT}"
    )
