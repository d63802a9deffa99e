"""The routes of pickled calls. Their results and exceptions look like those of the standard pools."""

from __future__ import annotations

import pickle
import traceback
from collections.abc import Callable, Collection, Iterable, Iterator
from concurrent.futures.process import BrokenProcessPool
from typing import Any, Final

import attrs

from swarm.apps.functions.pool.bundles import read_environment
from swarm.apps.functions.pool.futures import CallFuture, fail, force_cancel, succeed
from swarm.apps.functions.pool.routes import UNREADABLE, LocalRoute, Route
from swarm.apps.functions.pool.sent_code import SentRoute
from swarm.apps.functions.privacy.variables import Variables
from swarm.apps.programs import reasons
from swarm.apps.programs.counts import POOLS
from swarm.apps.programs.encoding.errors import restore_exception
from swarm.apps.programs.encoding.results import find_pickle, unpack_result
from swarm.apps.programs.notices import NOTICES
from swarm.apps.programs.pickles.parts import holds_state
from swarm.apps.programs.reasons import NeedsThisMachine, Obstacle
from swarm.apps.programs.receiving.caches import find_cache
from swarm.apps.programs.receiving.findings import FINDINGS, TaskFindings
from swarm.apps.programs.receiving.gaps import Gaps, is_import_error, name_packages
from swarm.apps.programs.receiving.output import OutputRelay
from swarm.apps.programs.receiving.returned_files import Author, receive_changes
from swarm.client.results import Result
from swarm.content.call_reports import Raised, Report, decode_report
from swarm.content.calls import CODE_KIND, LOCAL_KIND
from swarm.content.dropin_format import ERROR, split_verdict
from swarm.content.environment import OWN_PYTHON, EnvironmentReport
from swarm.content.file_uses import Use
from swarm.content.layout import Layout
from swarm.content.offered_files import Node, select_versions
from swarm.content.signed_pickles import is_signed_pickle
from swarm.errors import GapError, MalformedInput, SwarmError, TaskError
from swarm.ipfs.file_archive import Stored
from swarm.model import Cid, Reason, Status
from swarm.system.text.terminal import escape_line

_UNSUPERVISED_NOTICE: Final = (
    "A worker cannot see the files and connections that compiled code uses, so share all that calls need.\n"
    "To see them, it needs Linux 5.3 and permission to use ptrace."
)
_PRINTED_PATH: Final = reasons.RELOCATED_PATH.about("printed line")._replace(is_doubt=True)


class PickledRoute(Route):
    """What both routes have in common. See ``unpack_result`` for the attributes."""

    __slots__ = ()
    own_modules: Collection[str] = ()
    lazy_imports: Collection[str] = ()
    may_pickle = True
    result_keys: tuple[str, ...] = ()
    gaps: Gaps | None = None

    def find_missed_variable(self, _result: Result, /) -> str | None:
        """Return a withheld variable that a task has looked for. Its result then does not count."""

    def find_gap(self, _result: Result, /) -> Obstacle | None:
        """Return what else a task has lacked, if that voids all of its calls."""

    def judge(self, _result: Result, /) -> TaskFindings:
        """Return the gaps of a task that has not been discarded, and say once if its worker cannot see all."""
        return TaskFindings({}, set())

    def deliver(self, result: Result, future: CallFuture[Any], _stream: Callable[[Cid], Iterator[bytes]]) -> None:
        """Finish a task's future with the result itself, from which ``Outcomes`` reads those of its calls."""
        if result.status is Status.CANCELLED:
            force_cancel(future)
        else:
            succeed(future, result)

    def _unpack(self, packed: object) -> object:
        return unpack_result(
            packed,
            self.own_modules,
            may_pickle=self.may_pickle,
            loads=pickle.loads,
            keys=self.result_keys,
            lazy_imports=self.lazy_imports,
        )

    def _build_error(self, result: Result, report: Report, *, escapes_text: bool) -> Any:
        if result.reason == Reason.EXECUTOR_ERROR and report.error is not None:
            return restore_exception(result, report, unpack=self._unpack)
        return super()._build_error(result, report, escapes_text=escapes_text)


@attrs.frozen(kw_only=True)
class LocalPickledRoute(PickledRoute, LocalRoute):
    kind: str = LOCAL_KIND


@attrs.frozen(kw_only=True)
class SentPickledRoute(PickledRoute, SentRoute):
    confirms_errors = True
    kind: str = CODE_KIND
    relay: OutputRelay
    layout: Layout = attrs.field(eq=False)
    own_modules: Collection[str]
    lazy_imports: Collection[str] = ()
    may_pickle: bool
    result_keys: tuple[str, ...] = attrs.field(default=(), repr=False)
    variables: Variables
    gaps: Gaps | None = None

    @property
    def is_stopped(self) -> bool:
        return self.is_paid and self.gaps is not None and f"{self.name}()" in self.gaps.router.errors

    @property
    def is_outdated(self) -> bool:
        if not self.is_paid or self.gaps is None or self.code is None:
            return False
        return self.gaps.is_tainted(self.code.bundle) and self.refresh() is not self

    def refuse(self, future: CallFuture[Any]) -> None:
        assert self.gaps is not None  # noqa: S101 -- see is_stopped
        fail(future, self.gaps.router.errors[f"{self.name}()"].with_traceback(None))

    def find_missed_variable(self, result: Result) -> str | None:
        if not (self.variables.secret or self.variables.private or self.variables.doubtful):
            return None
        report = read_environment(result)
        failure = "" if result.status is Status.COMPLETED else result.detail or ""
        return self.variables.find_missed(() if report is None else report.observations, failure)

    def find_gap(self, result: Result) -> Obstacle | None:
        if self.gaps is None or self.bundle is None or self.code is None or result.status is Status.CANCELLED:
            return None
        return self.gaps.judge_task(self.name, result, self.bundle, self.code.bundle)

    def judge(self, result: Result) -> TaskFindings:
        if self.bundle is None or self.code is None:
            return TaskFindings({}, set())
        report = read_environment(result)
        if result.status is Status.COMPLETED and (report is None or report.supervision is None):
            NOTICES.add(_UNSUPERVISED_NOTICE)
        is_sharing = self.gaps is not None and self.gaps.is_sharing
        verdict = FINDINGS.judge(result, self.bundle, self.code.bundle, is_sharing=is_sharing)
        if report and (lacking := self.bundle.select_lacking(verdict.providers, report, self.code.bundle)):
            verdict.add(0, reasons.UNSENT_PACKAGE.about(name_packages(lacking)))
        return verdict

    def review(self, result: Result) -> bool:
        """Return whether to repeat a task whose optional packages could not be installed. ``gaps`` judges others."""
        return read_environment(result) is None and SentRoute.review(self, result)


class Outcomes:
    """The outcomes of the calls of a finished task.

    Attributes:
        count: The number of calls that ran. It is 0 if the task has failed as a whole, with one error for all calls.
        took_s: The time that they took, if it is known.
        is_unchanged: The verdict on the objects that they share, if there is one.
    """

    def __init__(self, route: PickledRoute, result: Result, stream: Callable[[Cid], Iterator[bytes]]) -> None:
        self.result: Final = result
        self.verdict: Final = route.judge(result)
        self.count = 0
        self.is_unchanged: bool | None = None
        self.took_s: float | None = None
        self._route: Final = route
        self._entries: list[Any] = []
        self._error: BaseException | None = None
        self._is_judged = False
        self._later_gap: Obstacle | None = None
        if result.status is Status.COMPLETED:
            self._decode(stream)
        else:
            self._error = route.read_failure(result)
            if result.reason == Reason.EXECUTOR_ERROR and decode_report(result.report).error is not None:
                self.count = 1
        self._output = route.relay.finish(result, self.count or 1) if isinstance(route, SentPickledRoute) else None
        if self._output is not None and self._output.has_relocated_path:
            self.verdict.add(0, _PRINTED_PATH)
        self._files = None
        if isinstance(route, SentPickledRoute) and (route.layout.shared or route.result_keys):
            self._files = receive_changes(route.relay.client, result, route.layout, route.result_keys)

    def read(self, index: int, author: Author, gaps: Gaps | None = None) -> tuple[bool, Any]:
        """Write a call's output and files. Return whether it has succeeded, and its value or exception.

        A call with a gap that cannot move has a ``GapError``, and its files are not written.

        Raises:
            NeedsThisMachine: ``gaps`` has discarded the call, and nothing was written.
        """
        outcome = None
        if gaps is not None and not (author.is_reused and author.history.has_applied(author.call)):
            # A pickle may name one of the call's files, so it is loaded only after those.
            if not self._may_need_files(index):
                outcome = self.peek(index)
            self._check(gaps, index, outcome, author)
        failure = self._reject(self.verdict.find_gap(index)) or self._apply_files(index, author, gaps)
        self._count_call(author)
        if self._output is not None:
            self._output.write(index)
        if isinstance(failure, GapError):
            failure.__cause__ = self._error
            return False, failure
        is_success, value = outcome or self.peek(index)
        if failure is not None:
            failure.__context__ = self._error
            failure.__suppress_context__ = False
            is_success = False
            value = failure
        if not is_success:
            self._report(value)
        if not is_success and gaps is None and (cache := find_cache(read_environment(self.result))):
            NOTICES.add(cache.explain_failure(self._route.name))
        return is_success, value

    def _reject(self, gap: Obstacle | None) -> GapError | None:
        if self._route.gaps is None:
            return None
        has_started = self.result.reason != Reason.SETUP_FAILED  # otherwise, there is no result to accept
        return self._route.gaps.router.reject(f"{self._route.name}()", gap, may_accept=has_started)

    def _fail(self, obstacle: Obstacle) -> GapError:
        """Return the error for changes that no option lets a worker make."""
        if self._route.gaps is None:
            return GapError(f"{self._route.name}() cannot use workers, because {obstacle.details}")
        return self._route.gaps.router.fail(f"{self._route.name}()", obstacle, may_accept=False)

    def _count_call(self, author: Author) -> None:
        POOLS.applied[self._route.name] += 1
        if not author.is_reused:
            POOLS.by_worker[self.result.worker if self.result.manifest is None else self.result.manifest.worker] += 1

    @property
    def environment(self) -> EnvironmentReport:
        """The worker's report, or an empty one."""
        return read_environment(self.result) or EnvironmentReport(OWN_PYTHON)

    def _check(self, gaps: Gaps, index: int, outcome: tuple[bool, Any] | None, author: Author) -> None:
        if self.verdict.gaps.get(index) is _PRINTED_PATH:  # ``judge_task`` has not seen the output
            gaps.router.keep_call(self._route.name, _PRINTED_PATH)
        is_void = gaps.router.is_spoiled(self._route.name) or gaps.router.weigh(self.verdict.find_gap(index))
        if is_void and gaps.can_repeat(self.result, index):
            raise NeedsThisMachine
        gap = None
        if outcome is not None and not outcome[0]:
            gap = gaps.judge_error(self._route.name, author.call, self.result, outcome[1], index)
        elif not self._is_judged:
            self._is_judged = True
            if self.is_unchanged is not None:  # a later call could not run again without those before it
                self._later_gap = self._judge_chunk(gaps, index, author)
        gap = gap or self._later_gap or self._judge_files(gaps, [index])
        if gap is not None:
            gaps.router.keep_call(self._route.name, gap)
            raise NeedsThisMachine

    def _judge_chunk(self, gaps: Gaps, first: int, author: Author) -> Obstacle | None:
        """Check calls that share objects, while all of them can still move."""
        if self._files is not None and not author.is_reused:
            for index in range(first, self.count):
                if gap := gaps.judge_files(
                    self.result, self._files.find_held_input(index, author, can_move=True), first
                ):
                    return gap
        return self._judge_files(gaps, range(first + 1, self.count))

    def _judge_files(self, gaps: Gaps, indexes: Iterable[int]) -> Obstacle | None:
        for index in indexes:
            if self._files and (gap := gaps.judge_files(self.result, self._files.find_obstacle(index), index)):
                return gap
        return None

    def list_fetched(self, index: int) -> list[tuple[str, Use, Node]] | None:
        """Return the versions of the fetched files on which a call depends, or None if those are unknown."""
        if self._files is None or not self._files.has_fetched:
            return []
        uses = self.environment.uses
        keys = None if uses is None else uses.list_keys(index)
        if keys is None or (seen := self._files.seen) is None:
            return None
        return select_versions(seen.task, keys)

    def _apply_files(self, index: int, author: Author, gaps: Gaps | None) -> SwarmError | None:
        """Apply a call's changes, and return the error if that fails. This may raise ``NeedsThisMachine``."""
        if self._files is None:
            return None
        can_move = gaps is not None and gaps.can_repeat(self.result, index) and self.is_unchanged is not False
        can_move &= not author.is_reused
        try:
            if not author.is_reused:  # an earlier call of its chunk may have written one of its inputs meanwhile
                held = self._files.find_held_input(index, author, can_move=can_move)
                gap = held or self._files.find_changed_input(index) or self._files.find_lost_output()
                if gap and can_move:
                    raise NeedsThisMachine(gap)
                if error := self._reject(gap):
                    return error
            self._files.apply(index, self._route.name, author, can_move=can_move)
        except NeedsThisMachine as exc:
            if gaps is None or not can_move:
                return self._fail(exc.obstacle)
            self._later_gap = reasons.SILENT  # the task's later calls may need this one's files too
            gaps.router.keep_call(self._route.name, exc.obstacle)
            raise NeedsThisMachine from None
        except SwarmError as exc:
            return exc.with_traceback(None)
        return None

    def list_files(self, index: int) -> list[Stored]:
        return [] if self._files is None else self._files.list_files(index)

    def peek(self, index: int) -> tuple[bool, Any]:
        """Return the same as ``read``, without writing the call's output and files."""
        if self._error is not None:
            return False, self._error
        try:
            if (raised := _read_raised(self._entries[index])) is None:
                return True, self._route._unpack(self._entries[index])
            return False, restore_exception(self.result, Report(raised), unpack=self._route._unpack)
        except SystemExit:
            return False, BrokenProcessPool("unpickling the result called sys.exit()")
        except Exception as exc:  # noqa: BLE001 -- unpickling may raise anything
            return False, self._describe_unreadable(exc)

    def _report(self, error: BaseException) -> None:
        """Name a failure that the program would not have had by itself, because it may ignore exceptions."""
        if self._output is not None and isinstance(error, SwarmError | OSError | ImportError | MemoryError):
            name = self._route.name
            cause = escape_line("".join(traceback.format_exception_only(error)).partition("\n")[0])
            if isinstance(error, SwarmError) and error.hint:
                cause = escape_line(str(error)) + f"\n{error.hint}"
            NOTICES.add(f"A call of {name}() failed:\n\t{cause:.500}", key=f"{name} failed")

    def has_objects(self, count: int) -> bool:
        """Return whether the results of the first calls may have something that a later call can change."""
        return any(map(holds_state, self._entries[:count]))

    def has_value(self, index: int) -> bool:
        return index < len(self._entries) and _read_raised(self._entries[index]) is None

    def is_untrusted(self, index: int) -> bool:
        """Return whether a call's value is a pickle that must not be loaded, or its files must not be applied."""
        if self._files is not None and self._files.has_fetched and self._files.seen is None:
            return True
        data = find_pickle(self._entries[index])
        if data is None or self._route.may_pickle:
            return False
        return not is_signed_pickle(data, self._route.result_keys)

    def _may_need_files(self, index: int) -> bool:
        if not self.has_value(index) or find_pickle(self._entries[index]) is None:
            return False
        return self._route.may_pickle or (bool(self.list_files(index)) and not self.is_untrusted(index))

    def list_doubtful(self, *, has_new_packages: bool) -> Iterator[int]:
        """Yield the calls that may have failed for lack of a package. Only a failed task reports which one."""
        if isinstance(self._route, SentPickledRoute) and not self.environment.is_in_place:
            for index, raised in enumerate(map(_read_raised, self._entries)):
                if raised is not None and (has_new_packages or is_import_error(raised)):
                    yield index

    def _decode(self, stream: Callable[[Cid], Iterator[bytes]]) -> None:
        try:
            entries = self._route._read_value(self.result, stream)
        except MalformedInput as exc:
            self._error = self._describe_unreadable(exc)
            return
        if type(entries) is not list or not split_verdict(entries)[0] or self.result.manifest is None:
            self._error = self._describe_unreadable("it is not a list of results")
            return
        self._entries, self.is_unchanged = split_verdict(entries)
        self.count = len(self._entries)
        self.took_s = self.result.manifest.outcomes[0].took_s

    def _describe_unreadable(self, cause: object) -> TaskError:
        message = f"the result cannot be read: {escape_line(str(cause))}"
        return TaskError(self._route.name, self.result.task, UNREADABLE, message)


def _read_raised(entry: object) -> Raised | None:
    if type(entry) is dict and len(entry) == 1 and type(entry.get(ERROR)) is str:
        return decode_report(entry[ERROR]).error
    return None
