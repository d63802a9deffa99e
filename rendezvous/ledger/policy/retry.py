"""Retry policy for failed attempts and lost workers.

Retries back off exponentially from 15 s, with jitter. A site's ``Retry-After`` header holds the whole host (see
``quarantine``) rather than the task. This module also computes the longest time that all attempts can take, because a
dedupe key must outlive them.
"""

from __future__ import annotations

import functools
import random
from typing import Final

import attrs

from rendezvous.ledger.policy.leases import CALL_TRANSFER_S, MAX_LEASE_S
from swarm.model import Reason, Refusal, RefusalCode, is_retryable
from swarm.system.net.backoff import backoff_delay

#: The delay after the first failure.
BACKOFF_S: Final = 15.0
#: The initial delay while a crawl has fetched no page. A user with a wrong URL should find out quickly, and only one
#: page is at stake.
FIRST_PAGE_BACKOFF_S: Final = 2.0
#: The initial delay for a task without URLs, which has no site to spare.
NO_URL_BACKOFF_S: Final = 1.0
#: Jitter only lengthens the delay, because a shorter one would not help an overloaded site.
BACKOFF_JITTER: Final = 0.25
#: Without a cap, the delay would reach 45 days within 20 attempts.
BACKOFF_CAP_S: Final = 3600.0
#: Without a cap, a site could stall a task indefinitely.
RETRY_AFTER_CAP_S: Final = 3600.0
#: The minimum delay after a block without ``Retry-After``.
COOL_OFF_S: Final = 60.0
#: Failures to connect to the site at all.
UNREACHABLE_REASONS: Final = frozenset({Reason.DNS, Reason.CONNECT})
#: Other workers are preferred for up to this long after a worker loses a task.
PASSED_OVER_S: Final = 600.0
#: Keeps a URL that every worker refuses from being passed around a large fleet.
MAX_HANDOVERS: Final = 16
#: This many worker restarts are not blamed on a task, because machines also reboot for unrelated reasons.
FORGIVEN_RESTARTS: Final = 1
#: Suspects run one at a time, which is too slow for the hundreds of tasks that a killed worker may hold. If a restart
#: interrupts more tasks than this, it is ignored for those that have never lost a worker before.
MAX_NEW_SUSPECTS: Final = 16
#: A task without URLs is not blamed for its first few lost workers. Each of them may have held hundreds of such tasks,
#: most of which had not started.
FORGIVEN_LOSSES: Final = 3


@attrs.frozen(kw_only=True)
class RetryRules:
    """Retry settings that the operator can change.

    Args:
        backoff_s: the delay after the first failure. It doubles with each further failure.
        cool_off_s: the minimum delay after a ``blocked`` failure.
        extra_retryable: custom failure reasons to retry.
    """

    backoff_s: float = BACKOFF_S
    cool_off_s: float = COOL_OFF_S
    extra_retryable: frozenset[str] = frozenset()


def backoff_s(failures: int, *, rules: RetryRules, rng: random.Random) -> float:
    """Return the delay, with jitter, after the given number of failures (1 or more)."""
    return _base_delay_s(failures, rules) * (1.0 + BACKOFF_JITTER * rng.random())


def _base_delay_s(failures: int, rules: RetryRules) -> float:
    return backoff_delay(rules.backoff_s, BACKOFF_CAP_S, retries=failures - 1)


def allows_retry(reason: str, *, retry_hint: bool | None, rules: RetryRules, is_call: bool) -> bool:
    """Return whether a failure is retried while attempts remain. See ``retry_delay_s`` for the arguments."""
    if is_call and retry_hint is not None:
        return retry_hint
    return is_retryable(reason, retry_hint) or reason in rules.extra_retryable


def retry_delay_s(
    reason: str,
    *,
    retry_hint: bool | None,
    attempts: int,
    max_attempts: int,
    rules: RetryRules,
    rng: random.Random,
    is_first_page: bool = False,
    is_rate_limit: bool = False,
    has_urls: bool = True,
    is_call: bool = False,
) -> float | None:
    """Return the delay before the next attempt, or None if the task becomes a dead letter.

    Args:
        reason: a ``Reason``, or an executor's custom reason.
        retry_hint: the executor's retry flag for a custom reason.
        attempts: the number of attempts used, including this one.
        max_attempts: the task's attempt limit.
        rules: the retry settings.
        rng: the source of jitter.
        is_first_page: the site is unreachable and the crawl has fetched no page yet.
        is_rate_limit: the site sent ``Retry-After``, which the worker observes instead of the cool-off.
        has_urls: if False, the delay starts at ``NO_URL_BACKOFF_S``, and there is no cool-off.
        is_call: the task calls a ``@swarm.task`` function, so ``retry_hint`` also applies to built-in reasons.
    """
    if not has_urls:
        rules = attrs.evolve(rules, backoff_s=min(rules.backoff_s, NO_URL_BACKOFF_S), cool_off_s=0.0)
    elif is_first_page:
        rules = attrs.evolve(rules, backoff_s=min(rules.backoff_s, FIRST_PAGE_BACKOFF_S))
    if not allows_retry(reason, retry_hint=retry_hint, rules=rules, is_call=is_call) or attempts >= max_attempts:
        return None
    delay_s = backoff_s(attempts, rules=rules, rng=rng)
    if reason == Reason.BLOCKED and not is_rate_limit:
        delay_s = max(delay_s, rules.cool_off_s)
    return delay_s


def counts_restart(restarts: int) -> bool:
    """Return whether a worker restart counts as a failed attempt.

    ``restarts`` is the number of times that any worker has restarted while holding the task.
    """
    return restarts > FORGIVEN_RESTARTS


def is_suspect(*, losses: int, restarts: int, attempts: int, max_attempts: int) -> bool:
    """Return whether a task is suspected of crashing its workers.

    A worker never holds two suspects at once, so the next crash identifies the culprit without costing the other
    suspects an attempt. After a restart, every task that the worker held is a suspect (but see ``MAX_NEW_SUSPECTS``).
    An expired lease usually means a network problem, so it makes a task a suspect only for its last attempt.

    Args:
        losses: the number of times that the task lost its worker, including restarts.
        restarts: the number of those losses that were restarts.
        attempts: the number of attempts used.
        max_attempts: the task's attempt limit.
    """
    return restarts > 0 or (losses > 0 and attempts >= max_attempts - 1)


def longest_call_hold_s(max_run_s: float) -> float:
    """Return ``longest_hold_s`` for a function call, whose ``max_run_s`` excludes its inputs and its result."""
    return longest_hold_s(max_run_s) + CALL_TRANSFER_S


def longest_hold_s(max_run_s: float) -> float:
    """Return the longest time that one grant can last: renewals until ``max_run_s``, plus one more lease."""
    return max_run_s + MAX_LEASE_S


@functools.lru_cache(maxsize=64)  # most tasks in a submission have the same settings
def retry_horizon_s(*, max_attempts: int, max_run_s: float, rules: RetryRules) -> float:
    """Return the longest possible time between a task's first grant and its last."""
    waits_s = sum(
        max(_base_delay_s(failures, rules) * (1.0 + BACKOFF_JITTER), rules.cool_off_s, RETRY_AFTER_CAP_S)
        for failures in range(1, max_attempts)
    )
    return waits_s + (max_attempts - 1) * longest_hold_s(max_run_s)


def check_dedupe_ttl(ttl_s: float, *, max_attempts: int, max_run_s: float, rules: RetryRules) -> Refusal | None:
    """Reject a dedupe TTL that could expire while the task can still be retried."""
    horizon_s = retry_horizon_s(max_attempts=max_attempts, max_run_s=max_run_s, rules=rules)
    hold_s = longest_hold_s(max_run_s)
    if ttl_s > horizon_s + hold_s:
        return None
    return Refusal(
        RefusalCode.DEDUPE_TTL_TOO_SHORT,
        f"dedupe.ttl_s is {ttl_s:.0f}, but {max_attempts} attempts of up to {max_run_s:.0f} s can take "
        f"{horizon_s:.0f} s (retries) + {hold_s:.0f} s (longest lease) = {horizon_s + hold_s:.0f} s: "
        f"use a value above {horizon_s + hold_s:.0f}",
        details={"retry_horizon_s": horizon_s, "longest_lease_s": hold_s, "least_ttl_s": horizon_s + hold_s},
    )
