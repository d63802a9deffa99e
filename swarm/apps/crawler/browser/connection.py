"""A client for the Chrome DevTools Protocol over a pipe, where each message is JSON followed by a NUL byte."""

from __future__ import annotations

import contextlib
import itertools
import json
import math
from collections.abc import Callable
from typing import Any, Final

import trio

#: Larger than any screenshot or DOM that is accepted.
_MAX_MESSAGE_BYTES: Final = 256 * 1024**2
_READ_BYTES: Final = 256 * 1024

Message = dict[str, Any]
#: Receives an event's name, its parameters and its session, which is None for the browser's own events.
EventHandler = Callable[[str, Message, str | None], None]


class CommandError(Exception):
    """The browser rejected a command, for example because the page navigated while it ran."""


class Connection:
    """The commands and events of one browser. Nothing is sent or received unless ``run`` is running."""

    def __init__(self, stream: trio.abc.Stream) -> None:
        self._stream = stream
        self._ids = itertools.count(1)
        # A single writer sends the commands, because a cancelled caller would leave half a message in the pipe.
        self._outgoing, self._unsent = trio.open_memory_channel[bytes](math.inf)
        self._callers: dict[int, Callable[[Message], None]] = {}

    def send(self, method: str, session: str | None = None, /, **params: Any) -> int:
        """Queue a command without waiting for its result, and return its ID. Commands are sent in order."""
        command_id = next(self._ids)
        command = {"id": command_id, "method": method, "params": params} | ({"sessionId": session} if session else {})
        self._outgoing.send_nowait(json.dumps(command).encode() + b"\0")
        return command_id

    async def call(self, method: str, session: str | None = None, /, **params: Any) -> Message:
        """Return the result of a command. A page that hangs or has crashed never responds, so set a deadline.

        Raises:
            CommandError: The browser rejected the command.
        """
        command_id = self.send(method, session, **params)
        sender, receiver = trio.open_memory_channel[Message](1)
        self._callers[command_id] = sender.send_nowait
        try:
            response = await receiver.receive()
        finally:
            del self._callers[command_id]
        if "error" in response:
            raise CommandError(f"{method}: {response['error'].get('message')}")
        result: Message = response["result"]
        return result

    async def run(self, handle_event: EventHandler) -> None:
        """Exchange messages until the browser closes the pipe."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._write)
            await self._read(handle_event)
            nursery.cancel_scope.cancel()

    async def _write(self) -> None:
        with contextlib.suppress(trio.BrokenResourceError):  # the reader notices too
            async for data in self._unsent:
                await self._stream.send_all(data)

    async def _read(self, handle_event: EventHandler) -> None:
        buffer = bytearray()
        while len(buffer) < _MAX_MESSAGE_BYTES and (data := await self._stream.receive_some(_READ_BYTES)):
            *endings, rest = data.split(b"\0")
            for ending in endings:
                # Unlike the faster parsers, json accepts the lone surrogates that JavaScript strings can contain.
                message = json.loads((buffer + ending).decode(errors="replace"))
                buffer.clear()
                if "method" in message:
                    handle_event(message["method"], message.get("params", {}), message.get("sessionId"))
                elif caller := self._callers.get(message.get("id")):
                    caller(message)
            buffer += rest
