"""The programs that share a local swarm. Each one's jobs run only on its own workers, at its own rate limit."""

from __future__ import annotations

from typing import Final

import attrs
from cachetools import LRUCache

from swarm.model import Address, JobId

#: A program's rate limit applies to this many of the hosts that it used last.
MAX_HOSTS: Final = 20_000


@attrs.frozen(kw_only=True, eq=False)
class LocalProgram:
    """A connected program.

    Args:
        workers: the addresses of its workers.
        rate_per_s: its rate limit per host, or 0 for none.
        jobs: the jobs that it has claimed.
        hosts: the numbers of the hosts for which it was granted tasks, as keys.
        agent: the User-Agent of its jobs, which has its contact details.
    """

    workers: tuple[Address, ...]
    rate_per_s: float
    jobs: set[JobId] = attrs.field(factory=set)
    hosts: LRUCache[int, None] = attrs.field(factory=lambda: LRUCache(MAX_HOSTS))
    agent: str | None = None


@attrs.define(eq=False)
class LocalPrograms:
    """The connected programs. The API server replaces ``connected``, and the ledger's thread reads it.

    Args:
        connected: the programs, oldest first.
        are_separated: this is a local swarm that other machines cannot join. Otherwise, any worker may run any job, and
            the root's own settings apply.
        delay_rates: the rate that each host's crawl delay allows, by host number. Its bucket may have a lower one.
    """

    connected: tuple[LocalProgram, ...] = ()
    are_separated: bool = False
    delay_rates: dict[int, float] = attrs.field(factory=dict)

    def find_owner(self, job: JobId) -> LocalProgram | None:
        """Return the program that runs a job."""
        return next((program for program in self.connected if job in program.jobs), None)

    def claim(self, program: LocalProgram, job: JobId) -> bool:
        """Give a job to a program unless it has an owner, and return whether the program owns it."""
        if self.find_owner(job) is None:
            program.jobs.add(job)
        return job in program.jobs

    def is_running(self, job: JobId) -> bool:
        """Return whether any program's workers may run a job."""
        return self.find_owner(job) is not None if self.are_separated else bool(self.connected)

    def runs_every_job(self, worker: Address) -> bool:
        """Return whether a worker may take over the tasks of any other."""
        return not self.are_separated or all(worker in program.workers for program in self.connected)

    def may_run(self, worker: Address, job: JobId | None) -> bool:
        """Return whether a worker may run the tasks of a job, or tasks whose job is not known yet."""
        if job is None or not self.are_separated:
            return True
        owner = self.find_owner(job)
        return owner is not None and worker in owner.workers

    def record_grant(self, worker: Address, host: int) -> None:
        """Record that a worker fetches from a host."""
        for program in self.connected:
            if worker in program.workers:
                program.hosts[host] = None

    def find_rate(self, host: int, delay_rate_per_s: float = 0.0) -> float:
        """Return the lowest of a crawl delay's rate and the limits of the programs that use a host, or 0 for none."""
        rates = [program.rate_per_s for program in self.connected if host in program.hosts]
        return min(filter(None, (delay_rate_per_s, *rates)), default=0.0)
