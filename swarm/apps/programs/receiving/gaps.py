"""The decision whether a worker's attempt counts. If not, it is discarded, and its calls run again or fail.

A worker's reports are untrusted. At most, a false one makes a call run on this machine, or fail.
"""

from __future__ import annotations

import collections
import math
import os
import re
import shutil
import tempfile
import threading
import traceback
from collections.abc import Callable, Collection, Iterable
from typing import Final

import msgspec

from swarm.apps.functions.code.installed import Provider, describe_provider
from swarm.apps.functions.guest import NETWORK_REMEDY
from swarm.apps.functions.identities import identify_machine
from swarm.apps.functions.imports import find_spec
from swarm.apps.functions.pool.bundles import Bundle, read_environment
from swarm.apps.functions.pool.routes import UNREADABLE
from swarm.apps.functions.stray_paths import STRAY_ATTRIBUTE
from swarm.apps.programs import reasons
from swarm.apps.programs.notices import NOTICES
from swarm.apps.programs.placement import Placement
from swarm.apps.programs.reasons import Obstacle
from swarm.apps.programs.receiving.caches import blame_cache
from swarm.apps.programs.receiving.findings import FINDINGS, needs_host
from swarm.apps.programs.routing import Router
from swarm.client.results import Result
from swarm.content.call_reports import INPUT_TOO_LARGE, Raised, decode_report
from swarm.content.environment import (
    OWN_PYTHON,
    Clearance,
    EnvironmentReport,
    Kind,
    hash_finding,
)
from swarm.content.manifest import ContentRef
from swarm.errors import ConfigurationError, SwarmError, TaskError, UnsupportedValue
from swarm.model import Reason, Status
from swarm.system.text.counts import list_names
from swarm.system.text.terminal import escape_line

#: Each stop costs a process, so a function stays here if this many have turned out to be needless.
_MAX_NEEDLESS_STOPS: Final = 20
#: Many processes may stop for the same findings at once, but a faulty worker must not repeat a call for ever.
_MAX_STOPPED_TASKS: Final = 1000
#: Every task carries the cleared findings.
_MAX_CLEARED: Final = 2000
_FILE_KINDS: Final = (Kind.DESTINATION, Kind.PATH, Kind.PATTERN, Kind.WRITTEN)
_MISSING_MODULE: Final = re.compile(r"No module named '(\w+)")
_MISSING_ACCOUNT: Final = re.compile(r"(get(?:pw|gr)\w+\(\)): \w+ not found")
_REPETITION_NOTICE: Final = "Its first attempt had no sandbox, so what that has done may happen twice."


class Gaps:
    """The judge of one pool's results.

    Args:
        router: The pool's router.
        is_isolated: Returns whether a result's worker has a sandbox without a network.
        is_private: The workers are the user's own. A call that has failed for something that its worker lacks runs
            again even if it was not isolated, as it does when such a worker is lost.
    """

    def __init__(self, router: Router, is_isolated: Callable[[Result], bool], *, is_private: bool = False) -> None:
        self._is_private: Final = is_private
        self.router: Final = router
        self._falls_back: Final = router.placement.falls_back
        #: Gets a result whose worker has lacked files, and returns whether only better workers get further calls.
        self.exclude_worker: Callable[[Result, Bundle], bool] = lambda _result, _bundle: False
        #: All workers are added hosts, so the temporary files of their calls can come back.
        self.may_share_temporary = False
        #: Workers stop a call that has missed something before its first lasting effect.
        self.may_stop = True
        self._is_isolated: Final = is_isolated
        variables = frozenset(hash_finding(Kind.VARIABLE, name) for name in list(os.environ)) if is_private else None
        self.clearance = Clearance(variables=variables, machine=identify_machine())
        #: The findings for which calls of each function have been stopped needlessly, by task.
        self._stops: Final[dict[str, dict[str, frozenset[int]]]] = collections.defaultdict(dict)
        #: The own lane runs calls anyway, so it confirms every exception, and not only the first of a type.
        self.is_sharing: Final = router.placement is Placement.BOTH
        self._lock: Final = threading.RLock()
        #: The gap behind each worker's exception if the own lane does not confirm it, by the ID of its call.
        self._unconfirmed: Final[dict[int, Obstacle]] = {}
        #: The functions and the types of exceptions that it has confirmed.
        self._confirmed: Final[set[tuple[str, str]]] = set()
        #: The versions of the bundles whose processes have missed something.
        self._tainted: Final[set[ContentRef]] = set()
        #: The version whose call first left a temporary file.
        self._before_temporary: ContentRef | None = None

    def can_repeat(self, result: Result, index: int = 0) -> bool:
        """Return whether a task's calls from some index on can run again here, because they have had no effect."""
        report = read_environment(result)
        if report is None or report.supervision is None:
            return self._is_isolated(result)
        return index >= report.supervision.repeatable_from and not self._needs_host(report)

    def is_tainted(self, version: ContentRef) -> bool:
        """Return whether the results of a bundle's version are discarded, as far as their calls can be repeated."""
        return version in self._tainted

    def judge_task(self, function: str, result: Result, bundle: Bundle, used: ContentRef) -> Obstacle | None:
        """Return the reason to discard a whole task. Otherwise, its calls may still have gaps."""
        report = read_environment(result) or EnvironmentReport(OWN_PYTHON)
        verdict = FINDINGS.judge(result, bundle, used, is_sharing=self.is_sharing)
        with self._lock:
            lacking = bundle.select_lacking(verdict.providers, report, used)
            gap = self._choose_gap(verdict.find_gap(math.inf), lacking, bundle)
            is_void = _was_stopped(result, report)
            if self._needs_host(report) or (gap is None and used not in self._tainted):
                return self._clear(function, result.task, report, is_void=is_void)
            if not (is_void or self._may_discard(function, result, gap)):
                return None
            self._taint(bundle, used)
            if gap is reasons.TAINTED:
                NOTICES.add(f"Repeating calls of {function}() with {name_packages(lacking)}.")
            elif gap is None or verdict.has_only_earlier_refusal or self._repair(gap, result, bundle, used):
                return reasons.TAINTED
            elif not (is_void or self._falls_back):
                return None  # only the calls that have the gap fail
        return gap

    def _may_discard(self, function: str, result: Result, gap: Obstacle | None) -> bool:
        """Return whether a finished task's calls may run again. If not, keep later calls from having its gap."""
        has_failed_import = gap is reasons.TAINTED and is_import_error(decode_report(result.report).error)
        if has_failed_import or self.can_repeat(result):
            return True
        if gap is not None and self._falls_back:
            self.router.keep_call(function, gap._replace(is_final=True))
        return False

    def _choose_gap(self, found: Obstacle | None, lacking: Collection[Provider], bundle: Bundle) -> Obstacle | None:
        """Return the gap that counts. Without one, add the packages that the worker has lacked."""
        if (gap := self.router.weigh(found)) and (self._falls_back or not gap.is_doubt):
            return gap
        if not lacking:
            return None
        if bundle.add_packages(lacking):
            return reasons.TAINTED
        return self.router.weigh(reasons.MISSING_PACKAGE.about(name_packages(lacking)))

    def _repair(self, gap: Obstacle, result: Result, bundle: Bundle, used: ContentRef) -> bool:
        """Try to spare further attempts a gap, and return whether workers should repeat this one."""
        if gap.kind != reasons.TEMPORARY_RESULT.kind or not self.may_share_temporary:
            return gap.kind in _FILE_KINDS and self.exclude_worker(result, bundle)
        if self._before_temporary is None:
            self._before_temporary = used
            self.clearance = msgspec.structs.replace(self.clearance, temporary=tempfile.gettempdir())
        return used == self._before_temporary

    def _taint(self, bundle: Bundle, used: ContentRef) -> None:
        if used not in self._tainted:
            self._tainted.add(used)
            if bundle.ref == used:
                bundle.renew()

    def judge_error(
        self, function: str, call: int, result: Result, error: BaseException, index: int = 0
    ) -> Obstacle | None:
        """Return the gap that a call's failure shows, if its attempt may be discarded."""
        if gap := _find_in_setup(result, error):
            return gap
        report = read_environment(result) or EnvironmentReport(OWN_PYTHON)
        gap = _find_in_error(error)
        if gap is not None and gap.kind in (Kind.NETWORK, Kind.PATH):
            gap = blame_cache(report, gap)
        if self.can_repeat(result, index):
            return gap or self._question_error(function, call, report, error)
        if gap is None or not self._is_private:
            return None
        if is_unreturnable(error) and report.is_in_place:
            return None  # the call has finished, so all of its effects would repeat
        return gap._replace(remedy=f"{_REPETITION_NOTICE}\n{gap.remedy}", is_final=True)

    def note_own_success(self, function: str, calls: Iterable[int]) -> None:
        """Stop offering a function if one of these calls has failed on a worker."""
        for call in calls:
            if (gap := self._unconfirmed.pop(call, None)) is not None:
                self.router.keep_call(function, gap)

    def note_own_error(self, function: str, calls: Iterable[int], error: BaseException) -> None:
        for call in calls:
            if self._unconfirmed.pop(call, None) is not None:
                self._confirmed.add((function, type(error).__name__))

    def judge_files(self, result: Result, obstacle: Obstacle | None, index: int) -> Obstacle | None:
        """Return the gap for changes that cannot all be applied, if their attempt may be discarded."""
        if obstacle is None or (obstacle.is_conflict and not self.is_sharing) or not self.can_repeat(result, index):
            return None
        return obstacle

    def _question_error(
        self, function: str, call: int, report: EnvironmentReport, error: BaseException
    ) -> Obstacle | None:
        """Return the reason to repeat a call that has failed without a known gap, if there is one."""
        if _is_foreign(error):
            return reasons.WORKER_ERROR.about(_describe(error)) if self.is_sharing else None
        if not self._needs_confirmation(function, error):
            return None
        self._unconfirmed[call] = blame_cache(report, reasons.UNCONFIRMED_ERROR.about(_describe(error)))
        return reasons.SILENT

    def _needs_confirmation(self, function: str, error: BaseException) -> bool:
        """Return whether to repeat a call that has raised an exception. Its worker may lack state that is not found."""
        if self.is_sharing or function in self.router.stopped:
            return True
        is_new = (function, type(error).__name__) not in self._confirmed
        return is_new and isinstance(error, Exception)

    def _needs_host(self, report: EnvironmentReport) -> bool:
        """Return whether calls would not work here. If the own lane has their function too, they must."""
        return not self.is_sharing and report.supervision is not None and needs_host(report)

    def _clear(self, function: str, task: str, report: EnvironmentReport, *, is_void: bool) -> Obstacle | None:
        """Tell workers that a report's findings need not stop a call. Return the reason to discard a stopped task."""
        if report.supervision is None:
            return None
        doubts = frozenset(report.supervision.doubts)
        earlier = self.clearance.findings if len(self.clearance.findings) < _MAX_CLEARED else frozenset()
        self.clearance = msgspec.structs.replace(self.clearance, findings=earlier | doubts)
        stops = self._stops[function]
        if report.supervision.is_stopped:
            stops[task] = doubts
            if len(set(stops.values())) > _MAX_NEEDLESS_STOPS or len(stops) > _MAX_STOPPED_TASKS:
                self.may_stop = self._falls_back
                if self._falls_back:
                    self.router.keep_call(function, reasons.NEEDLESS_STOPS)
        if not is_void:
            return None
        return reasons.NEEDLESS_STOPS if len(stops) > _MAX_STOPPED_TASKS else reasons.TAINTED


def _was_stopped(result: Result, report: EnvironmentReport) -> bool:
    """Return whether a task's first call was stopped, so that it has no outcome to keep."""
    return report.supervision is not None and report.supervision.is_stopped and result.status is not Status.COMPLETED


def name_packages(providers: Iterable[Provider]) -> str:
    return list_names(sorted(map(describe_provider, providers)))


def is_import_error(raised: Raised | None) -> bool:
    return raised is not None and (("builtins", "ImportError") in raised.classes or is_import_error(raised.cause))


def _find_in_setup(result: Result, error: BaseException) -> Obstacle | None:
    """Return the gap for a call that has had no effect, such as one that has not started."""
    if result.reason == Reason.SETUP_FAILED:
        return blame_cache(read_environment(result), reasons.FAILED_SETUP.about(_describe(error)))
    if result.reason == INPUT_TOO_LARGE:  # the root has found no other worker for it
        return reasons.NO_ROOM.about(_describe(error))
    return None


def is_unreturnable(error: BaseException) -> bool:
    """Return whether an exception says that a call has succeeded, but that its value cannot be returned safely."""
    if isinstance(error, TaskError) and error.type_name is None:
        return error.reason in (UNREADABLE, Reason.EXECUTOR_ERROR)
    return isinstance(error, UnsupportedValue)


def _find_in_error(error: BaseException) -> Obstacle | None:
    """Return a gap that an exception shows. A worker without the supervisor does not observe C libraries."""
    if is_unreturnable(error):
        return reasons.UNSAFE_RESULT.about(_describe(error))
    if STRAY_ATTRIBUTE in vars(error):
        return reasons.ABSOLUTE_PATH.about(_describe(error))
    if isinstance(error, ConfigurationError):  # the worker could not rebuild a global
        return reasons.WORKER_ERROR.about(_describe(error))._replace(kind="global", remedy=error.hint or "")
    if NETWORK_REMEDY in getattr(error, "__notes__", ()):
        return reasons.NETWORK.about("")
    if isinstance(error, ImportError):
        missing = _MISSING_MODULE.search(str(error))
        if missing is None or find_spec(missing[1]) is not None:
            return reasons.MISSING_MODULE.about(_describe(error))
    return _find_in_lookup(error)


def _find_in_lookup(error: BaseException) -> Obstacle | None:
    """Return the gap for a user, a file or a program that a worker has not found."""
    if isinstance(error, KeyError) and (lookup := _MISSING_ACCOUNT.search(str(error))):
        return reasons.describe_difference(Kind.ACCOUNT, lookup[1])
    if isinstance(error, FileNotFoundError):
        for name in re.findall(r"'([^'\0]+)'", str(error)):
            if os.path.exists(name):
                return reasons.describe_difference(Kind.PATH, name)
            if shutil.which(name):
                return reasons.describe_difference(Kind.PROGRAM, name)
    return None


def _is_foreign(error: BaseException) -> bool:
    """Return whether an exception comes from the swarm, and not from the call."""
    return isinstance(error, SwarmError | MemoryError)


def _describe(error: BaseException) -> str:
    text = error.message if isinstance(error, TaskError) else str(error)
    if not isinstance(error, SwarmError):
        text = "".join(traceback.format_exception_only(error))
    return escape_line(text.partition("\n")[0][:500])
