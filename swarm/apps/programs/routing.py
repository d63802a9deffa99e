"""The decision whether workers may have a call. Other modules only find obstacles, and report them here."""

from __future__ import annotations

import atexit
import collections
import os
import sys
import threading
from typing import Final

from swarm.apps.programs import reasons
from swarm.apps.programs.calls import Call
from swarm.apps.programs.counts import POOLS
from swarm.apps.programs.notices import LOCAL_HINT, NOTICES
from swarm.apps.programs.placement import Placement
from swarm.apps.programs.reasons import NeedsThisMachine, Obstacle
from swarm.errors import ConfigurationError, GapError
from swarm.system.text import shell
from swarm.system.text.counts import number_of

#: Workers stop getting a function once they have failed it in the same way this often.
MAX_STRIKES: Final = 3
#: A private file usually concerns only some calls, so such failures must exceed the workers' results by this many.
_MAX_EXCESS_REFUSALS: Final = 10
_ACCEPT_OPTION: Final = "--accept-gaps"
_ACCEPT_HINT: Final = f"If that is harmless, add {_ACCEPT_OPTION}, or accept_gaps=True."


class Router:
    """The router of one pool. Among the calls that it admits, the scheduler chooses by timings alone.

    Args:
        placement: The lanes that the user allows.
        accepts_gaps: The user has passed ``--accept-gaps``.

    Attributes:
        stopped: The functions that workers no longer get.
        errors: The error for all further calls of a function that keeps having gaps, and cannot move.
        obstacle: The pool's first obstacle, with the subject that it has kept here.
    """

    def __init__(self, placement: Placement, *, accepts_gaps: bool = False) -> None:
        self.placement: Final = placement
        self.accepts_gaps: Final = accepts_gaps
        self.errors: Final[dict[str, GapError]] = {}
        self.stopped: Final[set[str]] = set()
        self.obstacle: tuple[str, Obstacle] | None = None
        self._spoiled: Final[set[str]] = set()
        self._lock: Final = threading.RLock()
        self._strikes: Final[collections.Counter[tuple[str, str | None]]] = collections.Counter()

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
        """Stop the sending of globals with which workers could give other results."""
        if self.placement.falls_back:
            raise NeedsThisMachine(obstacle)
        if error := self.reject("the program", obstacle):
            raise error

    def weigh(self, gap: Obstacle | None) -> Obstacle | None:
        """Return what remains of a gap after ``--accept-gaps``. A lost output is still avoided, or else named."""
        if gap is None or not self.accepts_gaps:
            return gap
        return gap._replace(is_doubt=True) if gap.loses_output else None

    def reject(self, subject: str, obstacle: Obstacle | None, *, may_accept: bool = True) -> GapError | None:
        """Return the error for a subject such as "f()" that cannot move, unless the workers' results count."""
        if (gap := self.weigh(obstacle)) is None:
            return None
        if not gap.is_doubt:
            return self.fail(subject, gap, may_accept=may_accept)
        NOTICES.add(f"Results of {subject} are used, although {gap.details}", key=f"{subject} {gap.headline}")
        return None

    def fail(self, subject: str, gap: Obstacle, *, may_accept: bool = True) -> GapError:
        """Return the error for a gap, and stop paying for a function that keeps having it."""
        error = _build_error(subject, gap, _ACCEPT_HINT if may_accept else LOCAL_HINT)
        with self._lock:
            self._strikes[subject, gap.kind] += 1
            strikes = self._strikes[subject, gap.kind]
            if strikes >= _count_allowed_strikes(subject.removesuffix("()"), gap) and not self.placement.falls_back:
                self.errors.setdefault(subject, error)
        if strikes == 1:
            atexit.register(_report_caught, f"{error}\n{error.hint}", f"{subject} {gap.kind}", os.getpid())
        return error

    def record(self, subject: str, obstacle: Obstacle, *, is_explained: bool = True) -> None:
        """Remember an obstacle for the verdict. ``is_explained`` says that a notice describes it."""
        POOLS.add_obstacle(subject, obstacle, is_explained=is_explained)
        if self.obstacle is None and obstacle.kind is not None:
            self.obstacle = (subject, obstacle)

    def keep_pool(self, subject: str, error: BaseException) -> None:
        """Say why no later call can be sent, or raise the error if such calls may not run here."""
        if isinstance(error, GapError if self.placement.falls_back else ConfigurationError):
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


def _build_error(subject: str, gap: Obstacle, alternative: str) -> GapError:
    """Name the option that removes a gap first. A permanent swarm does not let its users grant the network."""
    has_option = gap.options and gap.kind != reasons.NETWORK.kind
    verdict = f"needs {shell.join(gap.options)}" if has_option else "cannot use workers"
    hints = [gap.remedy] if _ACCEPT_OPTION in gap.remedy else [gap.remedy, alternative]
    return GapError(f"{subject} {verdict}, because {gap.clause}", hint="\n".join(hints).strip())


def _report_caught(message: str, key: str, pid: int) -> None:
    """Name a gap at exit, unless one has ended the program. The program may have ignored the exceptions."""
    if pid == os.getpid() and not isinstance(getattr(sys, "last_value", None), GapError):
        NOTICES.add(f"Calls have failed: {message}", key=key)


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
