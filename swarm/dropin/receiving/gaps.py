"""The search for what a worker's attempt has lacked. Such an attempt is discarded, and its calls run on the own lane.

A worker's reports are untrusted. At most, a false one makes a call run on this machine.
"""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import tempfile
import threading
import traceback
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final

from cachetools import TTLCache

from swarm.api.results import Result
from swarm.code.differences import Difference, find_differences, find_providers
from swarm.code.installed import Installed, Provider, describe_provider
from swarm.content.call_reports import INPUT_TOO_LARGE
from swarm.content.environment import TEMPORARY_NAME, EnvironmentReport, Kind, Observation
from swarm.content.manifest import ContentRef
from swarm.dropin import reasons
from swarm.dropin.notices import NOTICES
from swarm.dropin.placement import Placement
from swarm.dropin.reasons import Obstacle
from swarm.dropin.receiving.caches import HUB_HOST, HUB_REMEDY, find_cache
from swarm.dropin.routing import Router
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

#: The program may create a file later, so what an observation means is remembered only for this long.
_REMEMBERED_S: Final = 5.0
_MAX_REMEMBERED: Final = 10_000
_MISSING_MODULE: Final = re.compile(r"No module named '(\w+)")
_MISSING_ACCOUNT: Final = re.compile(r"(get(?:pw|gr)\w+\(\)): \w+ not found")
_TEMPORARY_PATH: Final = f"/tmp/{TEMPORARY_NAME}/".encode()  # noqa: S108 -- it is only compared
_REPETITION_NOTICE: Final = "Its first attempt had no sandbox, so what that has done may happen twice."


class Gaps:
    """The judge of one pool's results.

    Args:
        router: The pool's router.
        is_isolated: Returns whether a result's attempt can have had no effect outside its sandbox.
        is_private: The workers are the user's own. A call that has failed for something that its worker lacks runs
            again even if it was not isolated, as it does when such a worker is lost.
    """

    def __init__(self, router: Router, is_isolated: Callable[[Result], bool], *, is_private: bool = False) -> None:
        self._is_private: Final = is_private
        self.router: Final = router
        self.is_isolated: Final = is_isolated
        #: The own lane runs calls anyway, so it confirms every exception, and not only the first of a type.
        self._is_sharing: Final = router.placement is Placement.BOTH
        self._lock: Final = threading.RLock()
        #: The gap behind each worker's exception if the own lane does not confirm it, by the ID of its call.
        self._doubted: Final[dict[int, Obstacle]] = {}
        #: The functions and the types of exceptions that it has confirmed.
        self._confirmed: Final[set[tuple[str, str]]] = set()
        #: The versions of the bundles whose processes have missed something.
        self._tainted: Final[set[ContentRef]] = set()
        self._compared: Final[TTLCache[tuple[Observation, Installed], tuple[list[Provider], list[Difference]]]] = (
            TTLCache(_MAX_REMEMBERED, _REMEMBERED_S)
        )

    def judge_task(self, function: str, result: Result, bundle: Bundle, used: ContentRef) -> Obstacle | None:
        """Return the gap that a task's observations show, if its attempt may be discarded."""
        report = read_environment(result)
        with self._lock:
            gap = None if report is None else self._compare(function, report, bundle, used)
            if gap is None and used not in self._tainted:
                return None
            if not self.is_isolated(result):
                if gap is not None and self._is_sharing and not gap.is_repaired:
                    self.router.keep_call(function, gap._replace(is_final=True))
                return None
            if used not in self._tainted:
                self._tainted.add(used)
                if bundle.ref == used:
                    bundle.renew()
        return gap or reasons.TAINTED

    def judge_error(self, function: str, call: int, result: Result, error: BaseException) -> Obstacle | None:
        """Return the gap that a call's failure shows, if its attempt may be discarded."""
        if gap := _find_in_setup(result, error):
            return gap
        gap = _find_in_error(error)
        if gap is not None and gap.kind in (Kind.NETWORK, Kind.PATH):
            gap = _blame_cache(read_environment(result), gap)
        if gap is not None and self._is_private and not self.is_isolated(result):
            return gap._replace(remedy=f"{_REPETITION_NOTICE}\n{gap.remedy}", is_final=True)
        if gap is None and _is_foreign(error):
            gap = reasons.WORKER_ERROR.about(_describe(error)) if self._is_sharing else None
        elif gap is None and self._needs_confirmation(function, error) and self.is_isolated(result):
            gap = reasons.UNCONFIRMED_ERROR.about(_describe(error))
            self._doubted[call] = _blame_cache(read_environment(result), gap)
            return reasons.SILENT
        return gap if gap is not None and self.is_isolated(result) else None

    def note_own_success(self, function: str, calls: Iterable[int], pickles: Iterable[bytes] = ()) -> None:
        """Stop offering a function if one of these calls has failed on a worker. ``pickles`` are their arguments."""
        for call in calls:
            if (gap := self._doubted.pop(call, None)) is not None:
                self.router.keep_call(function, _blame_temporary_file(pickles, gap))

    def note_own_error(self, function: str, calls: Iterable[int], error: BaseException) -> None:
        for call in calls:
            if self._doubted.pop(call, None) is not None:
                self._confirmed.add((function, type(error).__name__))

    def judge_value(self, result: Result) -> Obstacle | None:
        """Return a gap if a task's values name a file that is left in its sandbox, and its attempt may be discarded."""
        record = result.raw_record or b""
        if _TEMPORARY_PATH in record and (report := read_environment(result)):
            for kind, name in report.observations:
                if kind == Kind.REMOVED:
                    record = record.replace(_TEMPORARY_PATH + name.encode(), b"")
        if _TEMPORARY_PATH not in record or not self.is_isolated(result):
            return None
        return reasons.TEMPORARY_RESULT

    def judge_files(self, result: Result, obstacle: Obstacle | None) -> Obstacle | None:
        """Return the gap for changes that cannot all be applied, if their attempt may be discarded."""
        if obstacle is None or (obstacle.is_conflict and not self._is_sharing) or not self.is_isolated(result):
            return None
        return obstacle

    def _needs_confirmation(self, function: str, error: BaseException) -> bool:
        """Return whether to repeat a call that has raised an exception. Its worker may lack state that is not found."""
        if self._is_sharing or function in self.router.stopped:
            return True
        is_new = (function, type(error).__name__) not in self._confirmed
        return is_new and isinstance(error, Exception) and not self.router.is_ordered

    def _compare(self, function: str, report: EnvironmentReport, bundle: Bundle, used: ContentRef) -> Obstacle | None:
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
            gap = reasons.describe_difference(*difference)
            return _blame_cache(report, gap) if difference.kind is Kind.PATH else gap
        if report.is_partial:
            return reasons.PARTIAL_REPORT
        if not lacking:
            return None
        names = sorted(map(describe_provider, lacking))
        if bundle.add_packages(lacking):
            NOTICES.add(f"Repeating calls of {function}() with {list_names(names)}.")
            return reasons.TAINTED
        return reasons.MISSING_PACKAGE.about(list_names(names))


def _describe_network(address: str, bundle: Bundle) -> Obstacle:
    layout = bundle.project.layout
    gap = reasons.NETWORK.about(f" ({escape_line(address)})")
    if address.partition(":")[0] == HUB_HOST and layout is not None and layout.shared:
        return gap._replace(remedy=f"{HUB_REMEDY}\n{gap.remedy}")
    return gap


def _blame_cache(report: EnvironmentReport | None, gap: Obstacle) -> Obstacle:
    """Return a gap with a library's cache as its reason, if the worker has missed something that is in one here."""
    cache = find_cache(report)
    return gap if cache is None else gap._replace(cause=cache.obstacle.cause, remedy=cache.obstacle.remedy)


def _blame_temporary_file(pickles: Iterable[bytes], gap: Obstacle) -> Obstacle:
    """Suggest a remedy for a failure that has no observed cause. No worker sees what a C library lacks."""
    temporary = os.fsencode(os.path.join(tempfile.gettempdir(), tempfile.gettempprefix()))
    with contextlib.suppress(ConfigurationError):  # a large argument has left the memory
        if gap.remedy == reasons.UNCONFIRMED_ERROR.remedy and any(temporary in data for data in pickles):
            return gap._replace(remedy=f"Its arguments name a temporary file. {reasons.TEMPORARY_RESULT.remedy}")
    return gap


def _find_in_setup(result: Result, error: BaseException) -> Obstacle | None:
    """Return the gap for a call that has had no effect, such as one that has not started."""
    if result.reason == Reason.SETUP_FAILED:
        return _blame_cache(read_environment(result), reasons.FAILED_SETUP.about(_describe(error)))
    if result.reason == INPUT_TOO_LARGE:  # the root has found no other worker for it
        return reasons.NO_ROOM.about(_describe(error))
    return None


def is_unreturnable(error: BaseException) -> bool:
    """Return whether an exception says that a call has succeeded, but that its value cannot be returned safely."""
    if isinstance(error, TaskError) and error.type_name is None:
        return error.reason in (UNREADABLE, Reason.EXECUTOR_ERROR)
    return isinstance(error, UnsupportedValue)


def _find_in_error(error: BaseException) -> Obstacle | None:
    """Return a gap that an exception shows. The worker does not observe C libraries, and one of 0.4.0 no sockets."""
    if is_unreturnable(error):
        return reasons.UNSAFE_RESULT.about(_describe(error))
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
