"""Worker affinity for profiles and sessions, so that a site keeps seeing the same visitor.

A *profile* is a named context that a worker's owner sets up and advertises with the label ``profile:NAME``. Its cookies
never leave that worker. A new profile is *maturing* and gets tasks at a reduced rate. It becomes *ready* once enough of
them are accepted, and is permanently *retired* after several challenges.

A *session* is bound to the worker that gets its first task, for as long as it remains in use. Session names are scoped
to the requester, so two requesters can each have a session called "shop".
"""

from __future__ import annotations

import enum
from typing import Final

import attrs

from swarm.model import Refusal, RefusalCode

#: A profile is ready after this many accepted tasks.
MATURE_AFTER: Final = 10
#: The minimum interval between the tasks of a maturing profile.
MATURING_INTERVAL_S: Final = 60.0
#: A profile is retired after this many challenges.
RETIRED_AFTER: Final = 3
#: A session that has had no grant for this long may restart on another worker.
SESSION_IDLE_S: Final = 3_600.0


class ContextKind(enum.StrEnum):
    """The type of context that binds tasks to a worker."""

    PROFILE = "profile"
    SESSION = "session"


class ProfileState(enum.StrEnum):
    """The life cycle stage of a profile."""

    MATURING = "maturing"
    READY = "ready"
    RETIRED = "retired"


@attrs.frozen(kw_only=True)
class Context:
    """A profile or session that has been used.

    Args:
        worker: the worker that it is bound to.
        used_at: the time of its last grant.
        accepted: the number of accepted tasks.
        challenges: the number of times that a site blocked it.
    """

    worker: int
    used_at: float
    accepted: int = 0
    challenges: int = 0


def session_of(owner: str | None, name: str | None) -> str | None:
    """Return the storage key of a session.

    The key is unambiguous because owner names cannot contain a newline. Tasks from older releases have no owner.
    """
    return name if name is None or owner is None else f"{owner}\n{name}"


def state_of(context: Context | None) -> ProfileState:
    """Return a profile's state. An unused profile is maturing."""
    if context is None:
        return ProfileState.MATURING
    if context.challenges >= RETIRED_AFTER:
        return ProfileState.RETIRED
    return ProfileState.READY if context.accepted >= MATURE_AFTER else ProfileState.MATURING


def add_challenge(context: Context) -> Context:
    """Return the context with one more challenge counted."""
    return attrs.evolve(context, challenges=context.challenges + 1)


def check_profile(name: str, context: Context | None, worker: int, *, now: float) -> Refusal | None:
    """Reject a profile that is retired, is bound to another worker, or is maturing and was just used.

    ``context`` is None until the profile's first task.
    """
    if context is None:
        return None
    state = state_of(context)
    if state is ProfileState.RETIRED:
        return Refusal(
            RefusalCode.PROFILE_RETIRED,
            f"profile {name} was retired after being blocked {context.challenges} times; use another name",
            details={"profile": name, "challenges": context.challenges},
        )
    if context.worker != worker:
        return Refusal(RefusalCode.PROFILE, f"profile {name} is permanently bound to another worker")
    remaining_s = context.used_at + MATURING_INTERVAL_S - now
    if state is ProfileState.MATURING and remaining_s > 0:
        return Refusal(
            RefusalCode.PROFILE_MATURING,
            f"profile {name} is maturing ({context.accepted} of {MATURE_AFTER} tasks accepted) and is "
            f"limited to one task every {MATURING_INTERVAL_S:.0f} s; next task in {remaining_s:.0f} s",
            retry_after_s=remaining_s,
            details={"profile": name, "accepted": context.accepted},
        )
    return None


def check_session(name: str, context: Context | None, worker: int, *, now: float) -> Refusal | None:
    """Reject a session that is in use on another worker. ``context`` is None until the session's first task."""
    if context is None or context.worker == worker or now - context.used_at >= SESSION_IDLE_S:
        return None
    remaining_s = context.used_at + SESSION_IDLE_S - now
    return Refusal(
        RefusalCode.SESSION_ELSEWHERE,
        f"session {name} is bound to another worker while it is in use",
        retry_after_s=remaining_s,
        details={"session": name},
    )
