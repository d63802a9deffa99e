"""The rule for gaps: the comparison of a worker's report with this machine.

The report is untrusted. Its paths and addresses are only looked up.
"""

from __future__ import annotations

import os
import shutil
import threading
from pathlib import Path
from typing import Final, NamedTuple

from cachetools import TTLCache

from swarm.apps.functions.code.differences import find_differences, find_providers
from swarm.apps.functions.code.installed import Provider
from swarm.apps.functions.code.packing import Project
from swarm.apps.functions.identities import (
    ANY_CONTENT,
    LOOPBACK,
    NOTHING,
    find_listener,
    has_disk,
    has_file,
    has_other_listener,
    stamp_content,
)
from swarm.apps.functions.pool.bundles import Bundle, read_environment
from swarm.apps.functions.privacy.files import is_cache_token
from swarm.apps.functions.privacy.known import is_dotenv
from swarm.apps.functions.privacy.listing import WITHHELD_PATHS, is_shared
from swarm.apps.functions.privacy.names import ENVIRONMENT
from swarm.apps.functions.privacy.variables import is_login_variable, list_portable
from swarm.apps.programs import reasons
from swarm.apps.programs.files.permissions import iter_private
from swarm.apps.programs.reasons import Obstacle
from swarm.apps.programs.receiving.caches import HUB_HOST, HUB_REMEDY, blame_cache
from swarm.apps.programs.receiving.withheld import add_fetched_paths, describe_refused, describe_unshared
from swarm.client.results import Result
from swarm.content.environment import EARLIER_CALL, TEMPORARY_NAME, EnvironmentReport, Kind, Observation
from swarm.content.layout import CACHE_NAME
from swarm.content.locales import find_missed_locale
from swarm.content.manifest import ContentRef
from swarm.system.text.paths import show_path
from swarm.system.text.terminal import escape_line

#: The program may create a file later, so what an observation means is remembered only for this long.
_REMEMBERED_S: Final = 5.0
_MAX_REMEMBERED: Final = 10_000
#: These need no comparison with this machine.
_CERTAIN_GAPS: Final[dict[str, Obstacle]] = {
    Kind.BYTECODE: reasons.WRITTEN_BYTECODE,
    Kind.LEFTOVER: reasons.TEMPORARY_LEFTOVER,
    Kind.REFUSED: reasons.PRIVATE_FILE,
    Kind.RELOCATED: reasons.RELOCATED_PATH,
    Kind.UNFETCHED: reasons.UNFETCHED_FILE,
    Kind.UNOBSERVED: reasons.INCOMPLETE_RECORD,
}
_TEMPORARY_PATH: Final = f"/tmp/{TEMPORARY_NAME}/".encode()  # noqa: S108 -- it is only compared


class TaskFindings(NamedTuple):
    """What a task's report shows.

    Attributes:
        gaps: The gap that begins with each call, by its index. It also concerns the later calls of that process.
        providers: The packages that have what the worker has looked for.
    """

    gaps: dict[int, Obstacle]
    providers: set[Provider]

    @property
    def has_only_earlier_refusal(self) -> bool:
        """Whether only an earlier task has needed a private file, so that a new process can serve these calls."""
        return self.gaps.keys() == {EARLIER_CALL} and self.gaps[EARLIER_CALL].kind is Kind.REFUSED

    def add(self, index: int, gap: Obstacle) -> None:
        """Add a call's gap, unless it has one already. A doubt gives way."""
        if index not in self.gaps or (self.gaps[index].is_doubt and not gap.is_doubt):
            self.gaps[index] = gap

    def find_gap(self, index: float) -> Obstacle | None:
        """Return the gap that best explains a call's result."""
        gaps = [gap for first, gap in sorted(self.gaps.items(), reverse=True) if 0 <= first <= index]
        gaps.sort(key=_rank)
        if EARLIER_CALL in self.gaps:
            gaps.append(self.gaps[EARLIER_CALL])
        return min(gaps, key=lambda gap: gap.is_doubt, default=None)


class Findings:
    """The judge of observations. Every report of a process repeats many, so it remembers its answers."""

    def __init__(self) -> None:
        self._lock: Final = threading.Lock()
        self._judged: Final[TTLCache[tuple[Observation, ContentRef, bool], tuple[list[Provider], Obstacle | None]]] = (
            TTLCache(_MAX_REMEMBERED, _REMEMBERED_S)
        )

    def judge(self, result: Result, bundle: Bundle, used: ContentRef, *, is_sharing: bool) -> TaskFindings:
        """Return a task's gaps. ``is_sharing`` says that this machine runs the function too."""
        verdict = TaskFindings({}, set())
        if (report := read_environment(result)) is None:
            return verdict
        first_calls = dict(enumerate(report.supervision.first_calls)) if report.supervision else {}
        for index, observation in enumerate(report.observations):
            providers, gap = self._judge_once(observation, bundle.get_project(used), used, report)
            verdict.providers.update(providers)
            call = first_calls.get(index, 0)
            if gap is None or (gap.kind is Kind.HOST_PATH and not is_sharing):
                continue
            if call not in verdict.gaps or _rank(gap) < _rank(verdict.gaps[call]):
                verdict.gaps[call] = blame_cache(report, gap) if gap.kind in (Kind.NETWORK, Kind.PATH) else gap
        if gap := _find_withheld(report, bundle.get_project(used)):
            verdict.add(0, gap)
        if _names_temporary_file(result.raw_record or b"", report):
            verdict.add(0, reasons.TEMPORARY_RESULT)
        if report.is_partial:
            verdict.add(0, reasons.PARTIAL_REPORT)
        return verdict

    def _judge_once(
        self, observation: Observation, project: Project, used: ContentRef, report: EnvironmentReport
    ) -> tuple[list[Provider], Obstacle | None]:
        if observation[0] == Kind.REFUSED and observation[1].endswith(ENVIRONMENT):  # that may be sent as a whole
            observation = Kind.PATH, observation[1].removesuffix(f": {ENVIRONMENT}")
        key = (observation, used, report.is_in_place)
        with self._lock:
            if (judged := self._judged.get(key)) is None:
                gap = _find_gap(*observation, project, is_in_place=report.is_in_place)
                judged = self._judged[key] = (find_providers(*observation, project), gap)
        return judged


FINDINGS: Final = Findings()


def needs_host(report: EnvironmentReport) -> bool:
    """Return whether calls have used a path or a server that only their host has."""
    for kind, name in report.observations:
        identity, _, path = name.partition(" ")
        if kind == Kind.HOST_PATH and not os.path.lexists(path):
            return True
        if kind == Kind.LISTENER and identity != NOTHING and find_listener(path) is None:
            return True
        if kind == Kind.SYSTEM_PROGRAM and "\0" not in name and not shutil.which(name):
            return True
    return False


def _find_withheld(report: EnvironmentReport, project: Project) -> Obstacle | None:
    """Return the gap for a path below the shared ones that calls have looked for, and that was not sent."""
    for path in map(Path, filter(None, map(WITHHELD_PATHS.get, report.read_files))):
        is_optional = is_dotenv(path) or is_cache_token(path) or any(map(CACHE_NAME.fullmatch, path.parts[-2:]))
        if project.layout is not None and not is_optional and not is_shared(project.layout, path):
            return describe_unshared(path, project.layout)
    return None


def _describe_certain(kind: str, name: str, project: Project) -> Obstacle:
    if kind != Kind.REFUSED:
        return _CERTAIN_GAPS[kind].about(name)
    path, _, reason = name.partition(": ")
    return describe_refused(Path(os.path.expanduser(path)), reason, project.layout)


def _rank(gap: Obstacle) -> tuple[bool, bool, bool]:
    """Put a lost output first, and a doubt last. A missing path is late, because another remedy may cover it."""
    return not gap.loses_output, gap.is_doubt, gap.kind is Kind.PATH


def _find_gap(kind: str, name: str, project: Project, *, is_in_place: bool) -> Obstacle | None:
    if "\0" in name or (is_in_place and kind == Kind.VARIABLE and is_login_variable(name.partition("=")[0])):
        return None
    if kind == Kind.NETWORK:
        return _judge_listener(NOTHING, name) if name.startswith(LOOPBACK) else _describe_network(name, project)
    if kind == Kind.COPIED:
        return _judge_copied(name)
    if kind in _CERTAIN_GAPS:
        return _describe_certain(kind, escape_line(name), project)
    if kind in _HOST_JUDGES:
        identity, _, path = name.partition(" ")
        return _HOST_JUDGES[kind](identity, path)
    if locale := find_missed_locale(name):
        return reasons.MISSING_LOCALE.about(escape_line(locale))
    return _find_difference(kind, name, project, is_in_place=is_in_place)


def _find_difference(kind: str, name: str, project: Project, *, is_in_place: bool) -> Obstacle | None:
    for difference in find_differences(kind, name, project):
        if difference.kind is Kind.VARIABLE and difference.name not in list_portable(dict(os.environ)):
            return reasons.describe_difference(*difference)._replace(needs_trust=False)
        if kind == Kind.PATTERN and name.endswith("/*") and "/" not in difference.name:
            return reasons.LISTED_DIRECTORY.about(escape_line(difference.name))
        # The variables of a dotenv file are sent or withheld one by one.
        if not difference.is_dotenv:
            gap = reasons.describe_difference(*difference, is_in_place=is_in_place)
            return gap if project.layout is None else add_fetched_paths(gap, project.layout)
    return None


def _judge_copied(name: str) -> Obstacle | None:
    for directory, _ in iter_private(name):
        return reasons.COPIED_PRIVATE.about(escape_line(show_path(directory)))
    return None


def _judge_listener(identity: str, address: str) -> Obstacle | None:
    if not has_other_listener(identity, address):
        return None
    return reasons.LOCAL_SERVER.about(escape_line(address))


def _judge_host_path(description: str, path: str) -> Obstacle | None:
    identity, _, stamp = description.partition("/")
    if not stamp or has_file(identity, path):
        return None
    if not os.path.lexists(path):  # a discarded attempt may have left it there, unless a call has removed it here
        return None if has_disk(identity, os.path.dirname(path)) else reasons.HOST_ONLY.about(escape_line(path))
    if stamp in (ANY_CONTENT, stamp_content(path)):
        return None
    return reasons.OTHER_COPY.about(escape_line(show_path(path)))


def _judge_host_output(identity: str, directory: str) -> Obstacle | None:
    return None if has_file(identity, directory) else reasons.HOST_OUTPUT.about(escape_line(directory))


_HOST_JUDGES: Final = {
    Kind.LISTENER.value: _judge_listener,
    Kind.HOST_PATH.value: _judge_host_path,
    Kind.HOST_OUTPUT.value: _judge_host_output,
}


def _describe_network(address: str, project: Project) -> Obstacle:
    gap = reasons.NETWORK.about(f" ({escape_line(address)})")
    has_files = project.layout is not None and (project.layout.shared or project.layout.offered)
    if address.partition(":")[0] == HUB_HOST and has_files:
        return gap._replace(remedy=f"{HUB_REMEDY}\n{gap.remedy}")
    return gap


def _names_temporary_file(values: bytes, report: EnvironmentReport) -> bool:
    """Return whether a task's values name a temporary file that is left on its worker."""
    for kind, name in report.observations:
        identity, _, path = name.partition(" ")
        if kind == Kind.SCRATCH and path.encode() in values and not has_file(identity, path):
            return True
        if kind == Kind.REMOVED and _TEMPORARY_PATH in values:
            values = values.replace(_TEMPORARY_PATH + name.encode(), b"")
    return _TEMPORARY_PATH in values
