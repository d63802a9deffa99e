"""Ledger settings."""

from __future__ import annotations

from collections.abc import Mapping

import attrs

from rendezvous.ledger.disk import LedgerDisk
from rendezvous.ledger.policy.budget import NEWCOMER_BUDGET
from rendezvous.ledger.policy.leases import FIRST_LEASE_S
from rendezvous.ledger.policy.order import TIER_SHARES
from rendezvous.ledger.policy.privacy import StoreAccess
from rendezvous.ledger.policy.programs import LocalPrograms
from rendezvous.ledger.policy.rate_limit import HOST_BURST, HOST_RATE_PER_S
from rendezvous.ledger.policy.recovery import RecoveryWaits
from rendezvous.ledger.policy.retry import RetryRules
from swarm.model import Address
from swarm.system.text.hours import Hours

DAY_S = 86_400.0


@attrs.frozen(kw_only=True)
class LedgerSettings:
    """The ledger's section of the root's settings.

    Args:
        host_rate_per_s: the default rate limit per host, in requests per second. 0 means unlimited.
        host_burst: the burst size of that limit.
        swarm_rate_per_s: the rate limit of the whole swarm, in requests per second. 0 means unlimited.
        swarm_burst: the burst size of that limit.
        tier_shares: each tier's share of the grants. An unlisted tier gets the smallest share.
        region_hours: the working hours per region. An unlisted region works at any time.
        newcomer_budget: the number of tasks a worker may hold before its first accepted result. 0 disables budgets.
        first_lease_s: the lease duration for a task kind that has no duration samples yet.
        retry: the retry and backoff rules.
        idempotency_keep_s: how long an ``Idempotency-Key`` is remembered.
        archive_after_s: how long after finishing a task is archived. 0 means never.
        signs_all: require signed completions even for tasks without a reward.
        request_key: the 32-byte secret that encrypts request options.
        payer: the address that funds and pays rewards, or None in an unpaid swarm.
        trusted_workers: the addresses of the workers that are trusted without an invite (see ``ledger.trust``).
        recovery_waits: the length of a recovery's grace period.
        programs: the programs that share a local swarm.
        store_access: whether outsiders can read the results. If they can, no private task is accepted or granted.
        agent: the root's User-Agent, which workers send for tasks that share cookies.
        disk: the disk of a SQLite ledger, if new tasks must leave room on it.
        has_operator: False for a root that a program runs, whose access nobody revokes or could confirm.
    """

    host_rate_per_s: float = HOST_RATE_PER_S
    host_burst: float = HOST_BURST
    swarm_rate_per_s: float = 0.0
    swarm_burst: float = HOST_BURST
    tier_shares: Mapping[str, float] = attrs.field(factory=lambda: TIER_SHARES)
    region_hours: Mapping[str, Hours] = attrs.field(factory=dict)
    newcomer_budget: int = NEWCOMER_BUDGET
    first_lease_s: float = FIRST_LEASE_S
    retry: RetryRules = attrs.field(factory=RetryRules)
    idempotency_keep_s: float = 7 * DAY_S
    archive_after_s: float = 30 * DAY_S
    signs_all: bool = False
    request_key: bytes = attrs.field(default=bytes(32), repr=False)
    payer: Address | None = None
    trusted_workers: frozenset[Address] = frozenset()
    recovery_waits: RecoveryWaits = attrs.field(factory=RecoveryWaits)
    programs: LocalPrograms = attrs.field(factory=LocalPrograms, eq=False)
    store_access: StoreAccess = attrs.field(factory=StoreAccess, eq=False)
    agent: str | None = None
    disk: LedgerDisk | None = attrs.field(default=None, eq=False)
    has_operator: bool = True

    def list_trusted(self) -> frozenset[Address]:
        """Return the workers that are trusted without an invite, including those of a local swarm's programs."""
        return self.trusted_workers.union(*(program.workers for program in self.programs.connected))
