"""The interface between the scheduler and the places where calls run."""

from __future__ import annotations

import abc
import time
from collections.abc import Callable, Collection, Mapping
from typing import Any

import attrs

from swarm.apps.programs.calls import Call
from swarm.apps.programs.counts import Work

#: Writes a call's output and files, and returns whether it has succeeded, and its value or exception. It may instead
#: raise ``NeedsThisMachine``, without any effect.
Reader = Callable[[], tuple[bool, Any]]


@attrs.define(eq=False)
class Group:
    """Calls that run one after another in one process.

    Attributes:
        limit_s: The time after which no further call starts, or None if the program has chosen the group.
        sent_at: The time at which it was given to its lane.
    """

    calls: list[Call]
    limit_s: float | None
    sent_at: float = attrs.field(factory=time.monotonic)

    @property
    def name(self) -> str:
        return self.calls[0].context.name

    @property
    def count(self) -> int:
        """The number of the program's calls."""
        return len(self.calls) * self.calls[0].count

    def start(self) -> None:
        for call in self.calls:
            call.receiver.start()


@attrs.frozen(kw_only=True)
class Outcome:
    """What has become of a group. Its calls have no effect on the program until they are read.

    Attributes:
        finished: The calls that count, by their index. The others run again.
        suspects: The indexes of those that must then run alone.
        staying: The indexes of those that must run on the own lane.
        count: The number of calls that are known to have run.
        took_s: The time that they took, if it is known.
        has_failed: The group has ended with an error, which may make other calls needless.
        work: The tally to which its calls are added.
        written: The files that the own lane has seen its calls write.
    """

    finished: Mapping[int, Reader] = attrs.field(factory=dict)
    suspects: Collection[int] = ()
    staying: Collection[int] = ()
    count: int = 0
    took_s: float | None = None
    has_failed: bool = False
    work: Work | None = None
    written: Collection[bytes] = ()


#: Gets a group's outcome, or the exception with which all of its calls end.
Finish = Callable[[Outcome | BaseException], None]


class Lane(abc.ABC):
    """A set of processes that run groups of calls."""

    @property
    @abc.abstractmethod
    def size(self) -> int:
        """The number of calls that can run at once."""

    @property
    def round_trip_s(self) -> float:
        """The time that a group takes beside its calls."""
        return 0.0

    @property
    def start_s(self) -> float:
        """The time that the lane may need before its first call."""
        return 0.0

    @property
    def abandoned(self) -> int:
        """The number of groups that have been taken back, but still occupy a process."""
        return 0

    @property
    def held(self) -> Collection[Group]:
        """The groups that have finished, but whose outcomes wait for a comparison with the own lane."""
        return ()

    def accepts(self, _call: Call, /) -> bool:
        """Return whether a call may run here. The own lane accepts all."""
        return True

    @abc.abstractmethod
    def run(self, group: Group, finish: Finish) -> None:
        """Start a group, and later call ``finish`` once, without holding a lock. An exception fails the group."""

    @abc.abstractmethod
    def cancel(self, group: Group) -> None:
        """Cancel a group, unless it counts as running."""

    def take_back(self, _group: Group, /) -> bool:
        """Give up a group without calling its ``finish``, and return whether another lane may now run it."""
        return False

    def watch(self, _group: Group, finish: Finish, /) -> Finish:
        """Note a group that the own lane is starting, and return the function that must get its outcome."""
        return finish

    def connect(self) -> None:  # noqa: B027 -- this and the following are optional
        """Begin to look for processes, without waiting. This is called once they would help."""

    def check_open(self) -> None:  # noqa: B027
        """Raise an exception if the pool can take no more calls."""

    def poll(self, finished: int, submitted: int, waiting: int) -> None:  # noqa: B027
        """Update ``size``, and report the pool's counts of calls. This is called about once a second.

        ``waiting`` counts the calls that no lane has. It is 0 if they all wait for earlier calls of their chunks.
        """

    def use_idle(self) -> None:  # noqa: B027
        """Give work to the processes for which the scheduler has none. This follows each ``poll``."""

    def close(self) -> None:  # noqa: B027
        """Begin to shut down. No group is running."""

    def abort(self) -> None:  # noqa: B027
        """Stop the running groups, and shut down."""

    def wait(self) -> None:  # noqa: B027
        """Wait until the lane has shut down."""
