"""The routes of pickled calls. Their results and exceptions look like those of the standard pools."""

from __future__ import annotations

import pickle
import traceback
from collections.abc import Callable, Collection, Iterator
from typing import Any, Final

import attrs

from swarm.api.results import Result
from swarm.content.call_reports import Report
from swarm.content.calls import CODE_KIND, LOCAL_KIND
from swarm.content.environment import Kind
from swarm.dropin.errors import restore_exception
from swarm.dropin.output import OutputRelay
from swarm.dropin.results import unpack_result
from swarm.errors import SwarmError
from swarm.formatting.terminal import escape_line
from swarm.model import Cid, Reason
from swarm.pool.futures import CallFuture
from swarm.pool.notices import Notices
from swarm.pool.routes import LocalRoute, Route
from swarm.pool.sent_code import SentRoute

__all__: list[str] = []

LOCAL_HINT: Final = "To run the calls on this machine instead, use: swarm python --local"
#: A program may create many pools, so they share their notices.
NOTICES: Final = Notices(
    {
        Kind.MODULE: "Import them by name in the function.",
        Kind.PATH: f"Pass their content as an argument.\n{LOCAL_HINT}",
        Kind.READ_ONLY: f"Return their content instead.\n{LOCAL_HINT}",
        Kind.VARIABLE: "To send one, use swarm python --env NAME, or env=[NAME].",
        Kind.WRITTEN: f"Return their content instead.\n{LOCAL_HINT}",
    }
)


class _PickledRoute(Route):
    """What both routes have in common. See ``unpack_result`` for the attributes."""

    __slots__ = ()
    own_modules: Collection[str] = ()
    may_pickle = True

    def _read_value(self, result: Result, stream: Callable[[Cid], Iterator[bytes]]) -> object:
        return self._unpack(super()._read_value(result, stream))

    def _unpack(self, packed: object) -> object:
        return unpack_result(packed, self.own_modules, may_pickle=self.may_pickle, loads=pickle.loads)

    def _build_error(self, result: Result, report: Report, *, escapes_text: bool) -> Any:
        if result.reason == Reason.EXECUTOR_ERROR and report.error is not None:
            return restore_exception(result, report, unpack=self._unpack)
        return super()._build_error(result, report, escapes_text=escapes_text)


@attrs.frozen(kw_only=True)
class LocalPickledRoute(_PickledRoute, LocalRoute):
    kind: str = LOCAL_KIND


@attrs.frozen(kw_only=True)
class SentPickledRoute(_PickledRoute, SentRoute):
    kind: str = CODE_KIND
    relay: OutputRelay
    own_modules: Collection[str]
    may_pickle: bool

    def deliver(self, result: Result, future: CallFuture[Any], stream: Callable[[Cid], Iterator[bytes]]) -> None:
        self.relay.finish(result)
        super().deliver(result, future, stream)

    def _fail(self, future: CallFuture[Any], error: BaseException) -> None:
        """Also report a failure that the program would not have had by itself, because it may ignore exceptions."""
        if isinstance(error, SwarmError | OSError | ImportError | MemoryError):
            cause = escape_line("".join(traceback.format_exception_only(error)).partition("\n")[0])
            NOTICES.add(f"A call of {self.name}() failed on its worker:\n  {cause:.500}", key=f"{self.name} failed")
        super()._fail(future, error)
