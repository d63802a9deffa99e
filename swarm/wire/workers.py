"""A worker's restrictions on the tasks that it accepts, and its reason for accepting none."""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import Meta

from swarm.model import RefusalCode
from swarm.system.text.terminal import escape_line
from swarm.wire.base import MAX_SLOTS, Count, ReasonText, Request, Response, WeiText
from swarm.wire.tasks import NO_HOST

#: Per list. The scheduler compares each waiting host with every entry.
MAX_HOST_RULES: Final = 100
#: The ``Stall.code`` of a worker that cannot write to its disk.
DISK_FULL: Final = "disk_full"
#: The ``Stall.code`` of a job whose paid tasks wait for gas or ether.
AWAITING_FUNDING: Final = "awaiting_funding"
#: The stall of a worker that takes no tasks that are paid with vouchers.
UNPAID: Final = "unpaid"
#: The code of a worker that fails calls which other workers complete, and of its alert.
FUNCTION_FAILS: Final = "worker_fails_function"
#: A worker is excluded from a site, because other workers get the pages that it does not.
SITE_FAILS: Final = "worker_fails_site"
#: The code of a failure that is not final yet. Its hint is the same for all calls of a function.
CALL_RETRIED: Final = "call_retried"

MAX_LEFT_JOBS: Final = 256
#: Names and stalls are shown in terminals, so control characters are excluded.
WorkerName = Annotated[str, Meta(pattern=r"^[^\x00-\x1f\x7f-\x9f]{1,64}$(?!\n)")]
_Line = Annotated[str, Meta(pattern=r"^[^\x00-\x1f\x7f-\x9f]{0,500}$(?!\n)")]
_Hosts = Annotated[tuple[Annotated[str, Meta(pattern=r"^[!-~]{1,253}$(?!\n)")], ...], Meta(max_length=MAX_HOST_RULES)]


class TaskFilter(Request, frozen=True):
    """The tasks that a worker's owner accepts. Each host includes its subdomains and all ports."""

    #: If not empty, all other hosts are declined.
    allow_hosts: _Hosts = ()
    #: Takes precedence over ``allow_hosts``.
    deny_hosts: _Hosts = ()
    min_reward_wei: WeiText = "0"
    #: The jobs that pay less than ``--min-wage``. Sent only after a grant with ``reward_wei``.
    left_jobs: Annotated[tuple[Annotated[str, Meta(max_length=64)], ...], Meta(max_length=MAX_LEFT_JOBS)] = ()

    @property
    def has_host_rules(self) -> bool:
        """True if any host is declined."""
        return bool(self.allow_hosts or self.deny_hosts)

    def check_host(self, host: str) -> str | None:
        """Return the reason for declining a canonical host, which may have a port, or None if it is accepted."""
        if host == NO_HOST:
            return None
        name = f".{host}:"
        if any(f".{rule}:" in name for rule in self.deny_hosts):
            return f"{host} is excluded by --deny-host"
        if self.allow_hosts and not any(f".{rule}:" in name for rule in self.allow_hosts):
            return f"{host} is not listed in --allow-host"
        return None

    def accepts(self, host: str, reward_wei: int) -> bool:
        """Return whether a task passes the filter."""
        return reward_wei >= int(self.min_reward_wei) and self.check_host(host) is None


class Stall(Response, frozen=True, kw_only=True):
    """A condition that stops a worker or the root from making progress, and its remedy."""

    code: ReasonText
    message: _Line
    hint: _Line
    #: True if a limit set by the worker's owner is the cause, which needs no attention from the operator.
    is_planned: bool = False


class Resources(Request, frozen=True):
    """The cores, memory and GPUs that a function call reserves, or that a worker offers to calls."""

    cores: Annotated[int, Meta(ge=1, le=MAX_SLOTS)] = 1
    memory_bytes: Count = 0
    gpus: Annotated[int, Meta(ge=0, le=MAX_SLOTS)] = 0

    def add(self, other: Resources, count: int = 1) -> Resources:
        return Resources(
            self.cores + count * other.cores,
            self.memory_bytes + count * other.memory_bytes,
            self.gpus + count * other.gpus,
        )

    def fits_in(self, capacity: Resources) -> bool:
        return (
            self.cores <= capacity.cores and self.memory_bytes <= capacity.memory_bytes and self.gpus <= capacity.gpus
        )


#: What a call takes if it reserves nothing.
ONE_CORE: Final = Resources()
NO_RESOURCES: Final = Resources(cores=0)


class KindSupport(Response, frozen=True):
    """The number of online workers that could run a kind of task for a requester."""

    workers: int
    #: The operator allows this requester to send code, whichever kind was asked about.
    may_send_code: bool = False
    #: The number of processes of each of the workers, largest first. It is 1 for one that does not report it.
    cores: tuple[int, ...] = ()
    #: Each of the workers as ``ADDRESS/INSTANCE``, if the kind is that of sent code and you may send that.
    instances: tuple[str, ...] = ()
    #: The addresses of all trusted workers, online or not, if you ask for trusted ones and may send code.
    trusted_addresses: tuple[str, ...] | None = None


DUPLICATE_IDENTITY: Final = Stall(
    code=RefusalCode.DUPLICATE_IDENTITY.value,
    message="another worker runs from a copy of the same data directory",
    hint="give the copy a new identity: restart it with swarm-worker LINK --data NEW_DIRECTORY; "
    "keep the old directory, because its key and vouchers hold any earnings",
)


def to_line(text: str) -> str:
    """Make a text valid as the message or hint of a ``Stall``."""
    return escape_line(text[:500])[:500]
