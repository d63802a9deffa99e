"""A worker's introduction to the root: its hello and its boot ID."""

from __future__ import annotations

import math
from typing import Final

import attrs
import msgspec

from swarm.protocol.poll import PollRequest
from swarm.wire import Hello
from swarm.wire.workers import Stall

#: The minimum interval between changes of the boot ID. A worker takes a new ID when the root has seen another of its
#: boots, usually through a delayed poll. Without a limit, two machines that share an identity would keep revoking each
#: other's leases.
BOOT_CHANGE_INTERVAL_S: Final = 60.0


@attrs.define(kw_only=True)
class Handshake:
    """What the root knows about a worker."""

    first_boot: str
    #: The hello that the root has.
    sent_hello: Hello | None = None
    #: True if the next poll must include the hello even if it is unchanged.
    must_resend: bool = True
    #: True if a poll must be sent now, because the hello may have changed.
    is_due: bool = False
    _boots: int = attrs.field(default=1, init=False)
    _boot_changed_at: float = attrs.field(default=-math.inf, init=False)

    def build_hello(self, hello: Hello, stall: Stall | None) -> Hello | None:
        """Return the hello to send, or None if the root has it already."""
        hello = msgspec.structs.replace(hello, stall=stall)
        return hello if self.must_resend or hello != self.sent_hello else None

    def record_sent(self, request: PollRequest) -> None:
        self.is_due = False
        if request.hello is not None:
            self.must_resend, self.sent_hello = False, request.hello

    def change_boot_id(self, now: float) -> str | None:
        """Return a new boot ID, or None if the last change was too recent."""
        if now - self._boot_changed_at < BOOT_CHANGE_INTERVAL_S:
            return None
        self._boot_changed_at = now
        self._boots += 1
        self.must_resend = True
        return f"{self.first_boot}-{self._boots}"
