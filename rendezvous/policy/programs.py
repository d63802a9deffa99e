"""The programs that share a local swarm. Each one's jobs run only on its own workers, at its own rate limit."""

from __future__ import annotations

import attrs

from swarm.model import Address, JobId

__all__: list[str] = []


@attrs.frozen(kw_only=True, eq=False)
class LocalProgram:
    """A connected program.

    Args:
        workers: the addresses of its workers.
        rate_per_s: its rate limit per host, or 0 for none.
        jobs: the jobs that it has claimed.
        hosts: the numbers of the hosts for which it was granted tasks.
    """

    workers: tuple[Address, ...]
    rate_per_s: float
    jobs: set[JobId] = attrs.field(factory=set)
    hosts: set[int] = attrs.field(factory=set)


@attrs.define(eq=False)
class LocalPrograms:
    """The connected programs. The API server replaces ``connected``, and the ledger's thread reads it.

    Args:
        connected: the programs, oldest first.
        are_separated: a program other than the one that started the root has brought workers. Until then, any worker
            may run any job, and the root's own settings apply.
    """

    connected: tuple[LocalProgram, ...] = ()
    are_separated: bool = False

    def find_owner(self, job: JobId) -> LocalProgram | None:
        """Return the program that runs a job. Any others that have claimed it only follow it."""
        return next((program for program in self.connected if job in program.jobs), None)

    def may_run(self, worker: Address, job: JobId | None) -> bool:
        """Return whether a worker may run the tasks of a job, or tasks whose job is not known yet."""
        if job is None or not self.are_separated:
            return True
        owner = self.find_owner(job)
        return owner is not None and worker in owner.workers

    def record_grant(self, worker: Address, host: int) -> float:
        """Record that a worker fetches from a host, and return the lowest rate limit of the programs that do."""
        rates = []
        for program in self.connected:
            if worker in program.workers:
                program.hosts.add(host)
            if host in program.hosts and program.rate_per_s:
                rates.append(program.rate_per_s)
        return min(rates, default=0.0)
