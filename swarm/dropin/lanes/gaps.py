"""The search for what a worker's attempt has lacked. Such an attempt is discarded, and its calls run on the own lane.

A worker's reports are untrusted. At most, a false one makes a call run on this machine.
"""

from __future__ import annotations

import collections
import contextlib
import os
import re
import shutil
import tempfile
import threading
import traceback
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final, NamedTuple

from cachetools import TTLCache

from swarm.api.results import Result
from swarm.code.differences import Difference, find_differences, find_providers
from swarm.code.installed import Installed, Provider, describe_provider
from swarm.content.call_reports import INPUT_TOO_LARGE
from swarm.content.environment import TEMPORARY_NAME, EnvironmentReport, Kind, Observation
from swarm.content.manifest import ContentRef
from swarm.dropin.lanes.caches import HUB_HOST, HUB_REMEDY, find_cache
from swarm.dropin.lanes.returned_files import Obstacle
from swarm.dropin.notices import NOTICES, VARIABLE_HINT, explain_stay
from swarm.errors import ConfigurationError, SwarmError, TaskError, UnsupportedValue
from swarm.formatting.counts import list_names
from swarm.formatting.terminal import escape_line
from swarm.functions.guest import NETWORK_REMEDY
from swarm.functions.imports import find_spec
from swarm.model import Reason
from swarm.pool.bundles import Bundle, read_environment
from swarm.pool.routes import UNREADABLE
from swarm.privacy.known import is_dotenv

__all__: list[str] = []

#: Workers stop getting a function once they have failed it in the same way this often.
MAX_STRIKES: Final = 3
#: The program may create a file later, so what an observation means is remembered only for this long.
_REMEMBERED_S: Final = 5.0
_MAX_REMEMBERED: Final = 10_000
_MISSING_MODULE: Final = re.compile(r"No module named '(\w+)")
_MISSING_ACCOUNT: Final = re.compile(r"(get(?:pw|gr)\w+\(\)): \w+ not found")
_TEMPORARY_PATH: Final = f"/tmp/{TEMPORARY_NAME}/".encode()  # noqa: S108 -- it is only compared
_TEMPORARY_HINT: Final = "To let workers help, set TMPDIR to a directory that you share with --files."
_STATE_HINT: Final = (
    "If calls need something that the program registers or sets, do that in the pool's initializer. "
    "If they fail at random, catch the exception in the function."
)
_REPETITION_NOTICE: Final = "Its first attempt had no sandbox, so what that has done may happen twice."
_NETWORK_HINT: Final = "To let workers help, their owners can start them with --grant network."


class Gap(NamedTuple):
    """A reason why a worker's attempt does not count.

    Attributes:
        kind: Gaps of one kind count as the same failure. Without one, nothing is reported.
        reason: Completes "runs on this machine, because".
        remedy: What would let workers help.
        is_final: No worker will ever serve the function.
        is_repaired: Workers may try again at once.
    """

    kind: str | None
    reason: str = ""
    remedy: str = ""
    is_final: bool = False
    is_repaired: bool = False


#: The attempt's process may have cached what an earlier call has missed, and a worker of 0.4.0 would not say so again.
_TAINTED: Final = Gap(None, is_repaired=True)


class Gaps:
    """The judge of one pool's results.

    Args:
        is_isolated: Returns whether a result's attempt can have had no effect outside its sandbox.
        is_sharing: The own lane runs calls anyway, so it confirms every exception, and not only the first of a type.
        is_ordered: The pool has one process, so its calls must move to the own lane together, or not at all.
        is_private: The workers are the user's own. A call that has failed for something that its worker lacks runs
            again even if it was not isolated, as it does when such a worker is lost.

    Attributes:
        stopped: The functions that workers no longer get.
    """

    def __init__(
        self, is_isolated: Callable[[Result], bool], *, is_sharing: bool, is_ordered: bool, is_private: bool = False
    ) -> None:
        self._is_private: Final = is_private
        self.stopped: Final[set[str]] = set()
        self.is_isolated: Final = is_isolated
        self._is_sharing: Final = is_sharing
        self._is_ordered: Final = is_ordered
        self._max_strikes: Final = 1 if is_ordered else MAX_STRIKES
        self._lock: Final = threading.RLock()
        self._strikes: Final[collections.Counter[tuple[str, str]]] = collections.Counter()
        #: The gap behind each worker's exception if the own lane does not confirm it, by the ID of its call.
        self._doubted: Final[dict[int, Gap]] = {}
        #: The functions and the types of exceptions that it has confirmed.
        self._confirmed: Final[set[tuple[str, str]]] = set()
        #: The versions of the bundles whose processes have missed something.
        self._tainted: Final[set[ContentRef]] = set()
        self._compared: Final[TTLCache[tuple[Observation, Installed], tuple[list[Provider], list[Difference]]]] = (
            TTLCache(_MAX_REMEMBERED, _REMEMBERED_S)
        )

    def judge_task(self, function: str, result: Result, bundle: Bundle, used: ContentRef) -> Gap | None:
        """Return the gap that a task's observations show, if its attempt may be discarded."""
        report = read_environment(result)
        with self._lock:
            gap = None if report is None else self._compare(function, report, bundle, used)
            if gap is None and used not in self._tainted:
                return None
            if not self.is_isolated(result):
                if gap is not None and self._is_sharing and not gap.is_repaired:
                    self.report(function, gap._replace(is_final=True))
                return None
            if used not in self._tainted:
                self._tainted.add(used)
                if bundle.ref == used:
                    bundle.renew()
        return gap or _TAINTED

    def judge_error(self, function: str, call: int, result: Result, error: BaseException) -> Gap | None:
        """Return the gap that a call's failure shows, if its attempt may be discarded."""
        if gap := _find_in_setup(result, error):
            return gap
        gap = _find_in_error(error)
        if gap is not None and gap.kind in (Kind.NETWORK, Kind.PATH):
            gap = _blame_cache(read_environment(result), gap)
        if gap is not None and self._is_private and not self.is_isolated(result):
            return gap._replace(remedy=f"{_REPETITION_NOTICE}\n{gap.remedy}", is_final=True)
        if gap is None and _is_foreign(error):
            gap = Gap("error", f"it failed on a worker:\n\t{_describe(error)}") if self._is_sharing else None
        elif gap is None and self._needs_confirmation(function, error) and self.is_isolated(result):
            reason = f"a call that succeeds here has failed on a worker:\n\t{_describe(error)}"
            gap = Gap("unconfirmed", reason, _STATE_HINT, is_final=True)
            self._doubted[call] = _blame_cache(read_environment(result), gap)
            return Gap(None)
        return gap if gap is not None and self.is_isolated(result) else None

    def note_own_success(self, function: str, calls: Iterable[int], pickles: Iterable[bytes] = ()) -> None:
        """Stop offering a function if one of these calls has failed on a worker. ``pickles`` are their arguments."""
        for call in calls:
            if (gap := self._doubted.pop(call, None)) is not None:
                self.report(function, _blame_temporary_file(pickles, gap))

    def note_own_error(self, function: str, calls: Iterable[int], error: BaseException) -> None:
        for call in calls:
            if self._doubted.pop(call, None) is not None:
                self._confirmed.add((function, type(error).__name__))

    def judge_value(self, result: Result) -> Gap | None:
        """Return a gap if a task's values name a file that is left in its sandbox, and its attempt may be discarded."""
        record = result.raw_record or b""
        if _TEMPORARY_PATH in record and (report := read_environment(result)):
            for kind, name in report.observations:
                if kind == Kind.REMOVED:
                    record = record.replace(_TEMPORARY_PATH + name.encode(), b"")
        if _TEMPORARY_PATH not in record or not self.is_isolated(result):
            return None
        return Gap("temporary", "its result names a temporary file", _TEMPORARY_HINT)

    def judge_files(self, result: Result, obstacle: Obstacle | None) -> Gap | None:
        """Return the gap for changes that cannot all be applied, if their attempt may be discarded."""
        if obstacle is None or (obstacle.is_conflict and not self._is_sharing) or not self.is_isolated(result):
            return None
        return Gap("files", obstacle.reason, obstacle.remedy)

    def report(self, function: str, gap: Gap) -> None:
        """Say once why a call runs on this machine, and stop offering a function that keeps failing."""
        if gap.kind is None:
            return
        with self._lock:
            self._strikes[function, gap.kind] += 1
            is_last = gap.is_final or self._strikes[function, gap.kind] >= self._max_strikes
            was_stopped = function in self.stopped
            if is_last:
                self.stopped.add(function)
        if was_stopped:
            return
        subject = f"{function}()" if is_last else f"A call of {function}()"
        if self._strikes[function, gap.kind] == 1:
            NOTICES.add(explain_stay(subject, gap.reason, gap.remedy), key=f"{function} stays for {gap.kind}")
        elif is_last:
            NOTICES.add(f"All further calls of {function}() run on this machine.")

    def _needs_confirmation(self, function: str, error: BaseException) -> bool:
        """Return whether to repeat a call that has raised an exception. Its worker may lack state that is not found."""
        if self._is_sharing or function in self.stopped:
            return True
        is_new = (function, type(error).__name__) not in self._confirmed
        return is_new and isinstance(error, Exception) and not self._is_ordered

    def _compare(self, function: str, report: EnvironmentReport, bundle: Bundle, used: ContentRef) -> Gap | None:
        lacking: set[Provider] = set()
        found: list[Difference] = []
        project = bundle.get_project(used)
        for kind, name in report.observations:
            if kind == Kind.NETWORK:
                return _blame_cache(report, _describe_network(name, bundle))
            key = ((kind, name), project.installed)
            if key not in self._compared:
                self._compared[key] = (find_providers(kind, name, project), list(find_differences(kind, name, project)))
            providers, differences = self._compared.get(key, ([], []))
            lacking.update(bundle.select_lacking(providers, report, used))
            # The variables of a dotenv file are sent or withheld one by one.
            found += (one for one in differences if not (one.kind is Kind.PATH and is_dotenv(Path(one.name))))
        if found:
            difference = min(found, key=lambda one: one.kind is Kind.PATH)  # --files would also cover reading it
            gap = Gap(difference.kind, *NOTICES.describe_difference(*difference))
            return _blame_cache(report, gap) if difference.kind is Kind.PATH else gap
        if report.is_partial:
            return Gap("partial", "it looked for too many things that its worker lacks")
        if not lacking:
            return None
        names = sorted(map(describe_provider, lacking))
        if bundle.add_packages(lacking):
            NOTICES.add(f"Repeating calls of {function}() with {list_names(names)}.")
            return _TAINTED
        return Gap("package", f"it uses {list_names(names)}, which workers cannot install", is_final=True)


def describe_variable(name: str) -> Gap:
    return Gap("withheld", f"it needs the variable {name}", VARIABLE_HINT, is_final=True)


def _describe_network(address: str, bundle: Bundle) -> Gap:
    layout = bundle.project.layout
    remedy = _NETWORK_HINT
    if address.partition(":")[0] == HUB_HOST and layout is not None and layout.shared:
        remedy = f"{HUB_REMEDY}\n{remedy}"
    return Gap(Kind.NETWORK, f"it needs the network ({escape_line(address)})", remedy)


def _blame_cache(report: EnvironmentReport | None, gap: Gap) -> Gap:
    """Return a gap with a library's cache as its reason, if the worker has missed something that is in one here."""
    cache = find_cache(report)
    return gap if cache is None else gap._replace(reason=cache.reason, remedy=cache.remedy)


def _blame_temporary_file(pickles: Iterable[bytes], gap: Gap) -> Gap:
    """Suggest a remedy for a failure that has no observed cause. No worker sees what a C library lacks."""
    temporary = os.fsencode(os.path.join(tempfile.gettempdir(), tempfile.gettempprefix()))
    with contextlib.suppress(ConfigurationError):  # a large argument has left the memory
        if gap.remedy == _STATE_HINT and any(temporary in data for data in pickles):
            return gap._replace(remedy=f"Its arguments name a temporary file. {_TEMPORARY_HINT}")
    return gap


def _find_in_setup(result: Result, error: BaseException) -> Gap | None:
    """Return the gap for a call that has had no effect, such as one that has not started."""
    if result.reason == Reason.SETUP_FAILED:
        reason = f"a worker could not set it up:\n\t{_describe(error)}"
        return _blame_cache(read_environment(result), Gap("setup", reason, is_final=True))
    if result.reason == INPUT_TOO_LARGE:  # the root has found no other worker for it
        return Gap("room", f"no worker has room for it:\n\t{_describe(error)}")
    return None


def _find_in_error(error: BaseException) -> Gap | None:
    """Return a gap that an exception shows. The worker does not observe C libraries, and one of 0.4.0 no sockets."""
    is_result = isinstance(error, UnsupportedValue)
    if isinstance(error, TaskError) and error.type_name is None:
        is_result = error.reason in (UNREADABLE, Reason.EXECUTOR_ERROR)
    if is_result:
        return Gap("result", f"a worker cannot return its result:\n\t{_describe(error)}")
    if isinstance(error, ConfigurationError):  # the worker could not rebuild a global
        return Gap("global", f"it failed on a worker:\n\t{_describe(error)}", error.hint or "")
    if NETWORK_REMEDY in getattr(error, "__notes__", ()):
        return Gap(Kind.NETWORK, "it needs the network", _NETWORK_HINT)
    if isinstance(error, ImportError):
        missing = _MISSING_MODULE.search(str(error))
        if missing is None or find_spec(missing[1]) is not None:
            return Gap(Kind.MODULE, f"a worker lacks one of its modules:\n\t{_describe(error)}")
    return _find_in_lookup(error)


def _find_in_lookup(error: BaseException) -> Gap | None:
    """Return the gap for a user, a file or a program that a worker has not found."""
    if isinstance(error, KeyError) and (lookup := _MISSING_ACCOUNT.search(str(error))):
        return Gap(Kind.ACCOUNT, *NOTICES.describe_difference(Kind.ACCOUNT, lookup[1]))
    if isinstance(error, FileNotFoundError):
        for name in re.findall(r"'([^'\0]+)'", str(error)):
            if os.path.exists(name):
                return Gap(Kind.PATH, *NOTICES.describe_difference(Kind.PATH, name))
            if shutil.which(name):
                return Gap(Kind.PROGRAM, *NOTICES.describe_difference(Kind.PROGRAM, name))
    return None


def _is_foreign(error: BaseException) -> bool:
    """Return whether an exception comes from the swarm, and not from the call."""
    return isinstance(error, SwarmError | MemoryError)


def _describe(error: BaseException) -> str:
    text = error.message if isinstance(error, TaskError) else str(error)
    if not isinstance(error, SwarmError):
        text = "".join(traceback.format_exception_only(error))
    return escape_line(text.partition("\n")[0][:500])
