"""The interface between the scheduler and the places where calls run."""

from __future__ import annotations

import abc
from collections.abc import Callable, Collection, Mapping
from typing import Any

import attrs

from swarm.dropin.lanes.calls import Call

__all__: list[str] = []

#: Writes a call's output and files, and returns whether it has succeeded, and its value or exception.
Reader = Callable[[], tuple[bool, Any]]


@attrs.define(eq=False)
class Group:
    """Calls that run one after another in one process.

    Attributes:
        limit_s: The time after which no further call starts, or None if the program has chosen the group.
    """

    calls: list[Call]
    limit_s: float | None

    def start(self) -> None:
        for call in self.calls:
            call.receiver.start()


@attrs.frozen(kw_only=True)
class Outcome:
    """What has become of a group. Its calls have no effect on the program until they are read.

    Attributes:
        finished: The calls that count, by their index. The others run again.
        suspects: The indexes of those that must then run alone.
        count: The number of calls that are known to have run.
        took_s: The time that they took, if it is known.
        has_failed: The group has ended with an error, which may make other calls needless.
    """

    finished: Mapping[int, Reader] = attrs.field(factory=dict)
    suspects: Collection[int] = ()
    count: int = 0
    took_s: float | None = None
    has_failed: bool = False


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
        return 0.0

    @abc.abstractmethod
    def accepts(self, call: Call) -> bool:
        """Return whether a call may run here. At least one of a scheduler's lanes must accept each call."""

    @abc.abstractmethod
    def run(self, group: Group, finish: Finish) -> None:
        """Start a group, and later call ``finish`` once, without holding a lock. An exception fails the group."""

    @abc.abstractmethod
    def cancel(self, group: Group) -> None:
        """Cancel a group, unless it counts as running."""

    def check_open(self) -> None:  # noqa: B027 -- this and the following are optional
        """Raise an exception if the pool can take no more calls."""

    def poll(self, finished: int, submitted: int) -> None:  # noqa: B027
        """Update ``size``, and report the pool's counts of calls. This is called about once a second."""

    def use_idle(self) -> None:  # noqa: B027
        """Give work to the processes for which the scheduler has none. This follows each ``poll``."""

    def close(self) -> None:  # noqa: B027
        """Begin to shut down. No group is running."""

    def abort(self) -> None:  # noqa: B027
        """Stop the running groups, and shut down."""

    def wait(self) -> None:  # noqa: B027
        """Wait until the lane has shut down."""
