"""A function's bundle while its job runs. It gains the packages that workers turn out to lack."""

from __future__ import annotations

import contextlib
import re
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Collection, Iterable
from pathlib import Path
from typing import Final

import msgspec
from cachetools import LRUCache

from swarm.apps.functions.code.conda import CondaEnvironment
from swarm.apps.functions.code.differences import Difference, find_differences, find_providers
from swarm.apps.functions.code.installed import Installed, Provider, describe_provider
from swarm.apps.functions.code.packing import Project
from swarm.apps.functions.distributions import SITE_DIRECTORIES, list_installed
from swarm.apps.functions.pool.notices import Notices
from swarm.client.results import Result
from swarm.content.call_reports import INPUT_TOO_LARGE, decode_report
from swarm.content.calls import SentCode
from swarm.content.environment import EnvironmentReport, Kind, Observation
from swarm.content.manifest import ContentRef
from swarm.errors import ApiError, ConfigurationError
from swarm.model import Reason
from swarm.system.downloads.indexes import get_cache_file, write_cache_file
from swarm.system.text.counts import list_names, number_of
from swarm.system.text.sizes import format_bytes

_MAX_LISTED_FILES: Final = 5
_MAX_REMEMBERED: Final = 10_000
#: The limits on what workers' reports can cost: versions of the bundle, and processor time for each report.
_MAX_VERSIONS: Final = 10
_MAX_COMPARING_S: Final = 10.0
#: Workers ignore this file of a bundle. It only changes the version.
_RENEWALS_FILE: Final = "renewals"
#: These are in uv's messages, which it may wrap in a frame.
_SERVER_ERROR: Final = re.compile(r"server\W+error\W+5\d\d")
_PINNED_NAME: Final = re.compile(r"([a-z0-9-]{1,100})==")

_Comparison = tuple[list[Provider], list[Difference]]


class Bundle:
    """The current version of a function's code and packages. It is thread-safe.

    Optional packages are those that the code does not import itself. They are remembered for later runs, and are
    dropped if a worker cannot install them.

    Args:
        function: The function's name.
        project: What the code imports.
        upload: Uploads a directory as an input of the job.
        prepare: Sends what each version needs beside its bundle, and returns the content to upload.

    Attributes:
        ref: The version for new calls.
        labels: Further labels that they require.
    """

    def __init__(
        self,
        function: str,
        project: Project,
        upload: Callable[[Path], ContentRef],
        notices: Notices,
        prepare: Callable[[Project], Project] = lambda project: project,
    ) -> None:
        self.labels: tuple[str, ...] = ()
        self._prepare: Final = prepare
        self._function = function
        self.project: Final = project
        self._upload: Final = upload
        self._notices: Final = notices
        self._lock: Final = threading.RLock()
        self._file: Final = get_cache_file("packages", [sys.prefix, str(project.file), function])
        self._optional: Final = self._recall()
        self._may_add = True
        self._renewals = 0
        #: The content of ``ref``.
        self._current = project
        self._versions: Final[dict[ContentRef, Project]] = {}
        #: For each compared observation, the providers that have what it names, and the differences of a module.
        self._compared: Final[LRUCache[tuple[Observation, Installed], _Comparison]] = LRUCache(_MAX_REMEMBERED)
        self.ref = self._send(self._add_optional() or prepare(project))

    def update(self, code: SentCode, labels: tuple[str, ...]) -> tuple[SentCode, tuple[str, ...]]:
        """Return a call's code in the current version, and its labels with those that this version needs."""
        ref = self.ref
        project = self._versions[ref]
        if project.installation is not None:
            labels += (project.installation.machine.label,)
        labels = tuple(dict.fromkeys((*labels, *self.labels)))
        return msgspec.structs.replace(code, bundle=ref, installed=project.archive), labels

    def get_project(self, version: ContentRef) -> Project:
        return self._versions[version]

    def add_version(self) -> ContentRef:
        """Return a new version with the same code and packages. Its calls get new processes.

        A worker keeps a process for one version. The environment is not built again.
        """
        with self._lock:
            self._renewals += 1
            return self._send(self._current)

    def renew(self) -> None:
        """Let all further calls have new processes."""
        with self._lock:
            self.ref = self.add_version()

    def review(self, result: Result, used: ContentRef, function: str) -> bool:
        """Add the packages that a call has lacked, and return whether it should be repeated with ``ref``.

        Args:
            result: The finished call.
            used: The version with which it ran.
            function: Its function. Those of a drop-in share a bundle.
        """
        report = read_environment(result)
        with self._lock, contextlib.suppress(ApiError, OSError):  # the call then has a gap
            self._function = function
            if report is None:
                return self._drop_optional(result, used)
            self._notices.check_report(self._function, report, self.project.dependencies)
            lacking, _ = self._compare(report, used, is_complete=False)
            self._add(lacking)
            if added := sorted(describe_provider(one) for one in lacking if one.name in self._current.package_names):
                self._notices.add(f"Repeating calls of {function}() with {list_names(added)}.")
                return True
        return False

    def list_gaps(self, report: EnvironmentReport, used: ContentRef) -> list[Difference]:
        """Return what a call that is not repeated has lacked, or has left on its worker."""
        with self._lock:
            lacking, differences = self._compare(report, used, is_complete=True)
        return differences + sorted(Difference(Kind.METADATA, describe_provider(one)) for one in lacking)

    def select_lacking(
        self, providers: Iterable[Provider], report: EnvironmentReport, used: ContentRef
    ) -> list[Provider]:
        """Return those of some packages that a call did not have. In place, it has this machine's environment."""
        sent = self._versions[used].package_names
        return [] if report.is_in_place else [one for one in providers if one.name not in sent]

    def add_packages(self, providers: Collection[Provider]) -> bool:
        """Add optional packages, and return whether ``ref`` now has all of them."""
        with self._lock:
            self._add(providers)
            return self._current.package_names.issuperset(one.name for one in providers)

    def _drop_optional(self, result: Result, used: ContentRef) -> bool:
        """Return whether optional packages may have failed a call's setup. If so, ``ref`` no longer has them."""
        optional = self._versions[used].package_names - self.project.package_names
        if result.reason not in (Reason.SETUP_FAILED, INPUT_TOO_LARGE) or not optional:
            return False
        if decode_report(result.report).differences or _has_other_cause(result, self.project.package_names, optional):
            return False
        if self._current.package_names - self.project.package_names:
            self.ref = self._send(self._prepare(self.project))
            self._may_add = False
            write_cache_file(self._file, [])
            self._notices.add(
                f"A worker could not set up {self._function}().\n"
                f"Trying again without the optional {list_names(sorted(optional))}."
            )
        return True

    def _compare(self, report: EnvironmentReport, used: ContentRef, *, is_complete: bool) -> _Comparison:
        """Return the packages that a worker has lacked, and its other differences: all, or only those of modules."""
        providers: set[Provider] = set()
        differences: list[Difference] = []
        project = self._versions[used]
        deadline = time.thread_time() + _MAX_COMPARING_S
        for kind, name in report.observations:
            if time.thread_time() > deadline:
                self._notices.add_partial(self._function)
                break
            key = ((kind, name), project.installed)
            if key not in self._compared:
                modules = list(find_differences(kind, name, project)) if kind == Kind.MODULE else []
                self._compared[key] = (find_providers(kind, name, project), modules)
            found, modules = self._compared[key]
            providers.update(found)
            differences += modules
            if is_complete and kind != Kind.MODULE:  # the program may have changed its files and variables
                differences += find_differences(kind, name, project)
        return self.select_lacking(providers, report, used), differences

    def _add(self, providers: Collection[Provider]) -> None:
        versions = len(self._versions) - self._renewals
        if not self._may_add or versions >= _MAX_VERSIONS or self._optional.issuperset(providers):
            return
        self._optional.update(providers)
        if project := self._add_optional():
            self.ref = self._send(project)
            write_cache_file(self._file, sorted(one.name for one in self._optional))

    def _add_optional(self) -> Project | None:
        try:
            project = self.project.add_optional(self._optional)
            return None if project is self.project else self._prepare(project)
        except ConfigurationError as exc:
            if not self._versions and (self.project.installed or self.project.list_compiled()):
                return None  # the project itself will have the same error, or will do
            self._may_add = False
            self._notices.add(f"Workers get no further optional packages, because {exc}")
            return None

    def _recall(self) -> set[Provider]:
        try:
            names = msgspec.json.decode(self._file.read_bytes(), type=list[str])
        except (OSError, msgspec.DecodeError):
            return set()
        environments = (CondaEnvironment(name) for name in names if name.startswith("/"))
        providers: set[Provider] = {one for one in environments if one.is_in_use}
        return providers.union(one for one in list_installed().values() if one.name in names)

    def _send(self, project: Project) -> ContentRef:
        for warning in (*project.warnings, *project.dependencies.warnings):
            self._notices.add(warning)
        # If the program exits meanwhile, the directory is removed while this thread is still writing to it.
        with tempfile.TemporaryDirectory(prefix="swarm-bundle-", ignore_cleanup_errors=True) as directory:
            project.write(Path(directory))
            if self._renewals:
                Path(directory, _RENEWALS_FILE).write_text(str(self._renewals))
            ref = self._upload(Path(directory))
        if not self._versions and not project.is_in_place and (project.files or project.dependencies.names):
            self._announce(project, ref)
        self._current = project
        self._versions[ref] = project
        return ref

    def _announce(self, project: Project, ref: ContentRef) -> None:
        lines = [f"Sending code to the workers ({format_bytes(ref.size_bytes)}):", *_describe(project)]
        if project.layout is None:
            self._notices.add("\n  ".join([*lines, f"version {ref.cid}"]))
        else:  # a drop-in's version omits the script, and so identifies nothing
            names = sorted(map(str, (*project.files, *self.project.package_names)))
            self._notices.disclose("\n  ".join(lines), key=f"code {names} {bool(project.argv)}")


def read_environment(result: Result) -> EnvironmentReport | None:
    if result.manifest is not None and result.manifest.outcomes:
        return result.manifest.outcomes[0].environment
    return decode_report(result.report).environment


def _has_other_cause(result: Result, required: Collection[str], optional: Collection[str]) -> bool:
    """Return whether uv blames an installation's failure on a busy index, or only on packages that are required."""
    output = " ".join(f"{result.detail} {decode_report(result.report).output}".split())
    if _SERVER_ERROR.search(output):
        return True
    named = set(_PINNED_NAME.findall(output))
    return named.isdisjoint(optional) and not named.isdisjoint(required)


def _describe(project: Project) -> list[str]:
    dependencies = project.dependencies
    paths = sorted(str(path) for path, file in project.files.items() if SITE_DIRECTORIES.isdisjoint(file.parts))
    listed = ", ".join(paths[:_MAX_LISTED_FILES])
    if len(paths) > _MAX_LISTED_FILES:
        listed += f" and {len(paths) - _MAX_LISTED_FILES} more"
    lines = []
    if paths:
        lines.append(f"{number_of(len(paths), 'file')}: {listed}")
    installed = {path.parts[0].partition("-")[0] for path in project.files if path.parts[0].endswith("-info")}
    if installed:
        lines.append(f"the installed files of {', '.join(sorted(installed))}")
    if names := {package.name for package in dependencies.lock.packages}:
        lines.append(f"a list of {number_of(len(names), 'package')}, from {dependencies.source}")
    if project.argv:
        lines.append("the command line, which the code reads")
    return lines
