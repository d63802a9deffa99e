"""Unwrapping of the exception groups that trio nurseries raise."""

from __future__ import annotations

import sys


def leaf_exceptions(group: BaseExceptionGroup[BaseException]) -> list[BaseException]:
    """Return the exceptions in a nested group, in order and without cancellations."""
    cancelled = getattr(sys.modules.get("trio"), "Cancelled", ())  # a sandbox does not have trio
    errors: list[BaseException] = []
    for exc in group.exceptions:
        if isinstance(exc, BaseExceptionGroup):
            errors += leaf_exceptions(exc)
        elif not isinstance(exc, cancelled):
            errors.append(exc)
    return errors


def single_exception(group: BaseExceptionGroup[BaseException]) -> BaseException | None:
    """Return a group's only distinct exception, so that callers can catch it by type. Otherwise return None.

    Several tasks can raise the same error. For example, a revoked worker is rejected both in its session and in a
    pending poll.
    """
    errors = leaf_exceptions(group)
    distinct = {(type(exc), str(exc)) for exc in errors}
    return errors[0] if len(distinct) == 1 else None
