"""A worker's introduction to the root: its hello and its boot ID."""

from __future__ import annotations

import math
from typing import Final

import msgspec

from swarm.protocol.poll import PollRequest
from swarm.wire import Hello
from swarm.wire.workers import Stall

#: The minimum interval between changes of the boot ID. A worker takes a new ID when the root has seen another of its
#: boots, usually through a delayed poll. Without a limit, two machines that share an identity would keep revoking each
#: other's leases.
BOOT_CHANGE_INTERVAL_S: Final = 60.0


class Handshake:
    """What the root knows about a worker.

    Attributes:
        hello: the worker's capabilities, sent in the first poll and whenever they change.
        sent_hello: the hello that the root has.
        must_resend: True if the next poll must include the hello even if it is unchanged.
    """

    def __init__(self, boot: str, hello: Hello) -> None:
        self.boot = self._first_boot = boot
        self.hello = hello
        self.sent_hello: Hello | None = None
        self.must_resend = True
        self._boots = 1
        self._boot_changed_at = -math.inf

    def withdraw_kind(self, kind: str) -> None:
        """Stop offering a kind of task, from the next poll on."""
        kinds = {name: version for name, version in self.hello.kinds.items() if name != kind}
        self.hello = msgspec.structs.replace(self.hello, kinds=kinds)

    def withdraw_label(self, label: str) -> None:
        """Stop advertising a label, from the next poll on."""
        labels = tuple(name for name in self.hello.labels if name != label)
        self.hello = msgspec.structs.replace(self.hello, labels=labels)

    def build_hello(self, stall: Stall | None) -> Hello | None:
        """Return the hello to send, or None if the root has it already."""
        hello = msgspec.structs.replace(self.hello, stall=stall)
        return hello if self.must_resend or hello != self.sent_hello else None

    def record_sent(self, request: PollRequest) -> None:
        if request.hello is not None:
            self.must_resend, self.sent_hello = False, request.hello

    def change_boot_id(self, now: float) -> bool:
        """Take a new boot ID. Return False if the last change was too recent."""
        if now - self._boot_changed_at < BOOT_CHANGE_INTERVAL_S:
            return False
        self._boot_changed_at = now
        self._boots += 1
        self.must_resend = True
        self.boot = f"{self._first_boot}-{self._boots}"
        return True
