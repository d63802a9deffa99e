"""Resume files, which let a repeated command or ``crawl()`` call find its unfinished job."""

from __future__ import annotations

import hashlib
import os
import re
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

from swarm.apps.crawler.jobs.crawls import UrlList, build_rules
from swarm.apps.crawler.jobs.definition import JobDefinition
from swarm.client.jobs.locks import state_directory
from swarm.client.jobs.option_types import Part
from swarm.errors import ApiError
from swarm.model import RefusalCode
from swarm.wire import RequestOptions, encode

if TYPE_CHECKING:
    from swarm.client.client import Client

#: With the spec and the rules, these make a job what it is. Others, such as the rate limit, may change on resuming.
_IDENTIFYING_OPTIONS: Final = (
    *("example", "kind", "meta", "priority", "tier", "timeout", "attempts"),
    *("label", "region", "profile", "trusted_only", "reward", "budget", "settle"),
)
#: The suffix of a file whose job was reported as missing and replaced. It can be resumed, but is not reported again.
_REPLACED: Final = ".replaced"
_JOB_ID: Final = re.compile(r"[0-9a-f-]{36}")


def compute_key(job: JobDefinition, request: RequestOptions | None, *scope: object, urls: UrlList | None = None) -> str:
    """Return the key by which a repeated run finds its job. ``scope`` separates runs whose options are the same.

    Options count only if they differ from their defaults, so adding one does not orphan paused jobs.
    """
    names = {*_IDENTIFYING_OPTIONS, *job.select(Part.RULES)}
    if not job.urls:  # each run of an open job submits its own tasks
        names.remove("reward")
    defaults = JobDefinition(job.command, (), {})
    options = [(name, job[name]) for name in sorted(names) if job[name] != defaults[name]]
    start = build_rules(job).start if job.command == "crawl" else ()
    digest = hashlib.sha256(repr((scope, start, job.spec, options, request and encode(request))).encode())
    for url, columns in urls.texts() if urls is not None else ():
        digest.update(f"\n{url} {columns}".encode())
    return digest.hexdigest()[:32]


def _read_job(path: Path) -> str | None:
    with suppress(FileNotFoundError):
        return path.read_text().strip()
    return None


def _has_job(client: Client, job: str) -> bool:
    try:
        client.job(job)
    except ApiError as exc:
        if exc.code != RefusalCode.NOT_FOUND:
            raise
        return False
    return True


class ResumeFile:
    """A file that holds a crawl's job ID until all its rows have been written.

    Files are named ``KEY.JOB``, so a command can have an unfinished job in each of several swarms. The key omits the
    root's URL, because a root can move. Earlier releases wrote one file, whose name depends on ``SWARM_URL``.

    Attributes:
        path: The file of the job that was found or saved. Until then, the file that earlier releases used.
        key: What identical commands have in common.
        missing: The jobs that ``job()`` reported as missing from the root, by file.
    """

    def __init__(self, path: Path, key: str | None = None) -> None:
        self.path = path
        self.missing: dict[Path, str] = {}
        self.key = key or path.name
        self._former: list[ResumeFile] = []

    @classmethod
    def of_key(cls, key: object, *former: ResumeFile | None) -> ResumeFile:
        """Return the resume file for a key. It takes over the job in a ``former`` file, of an earlier release."""
        file = cls.of([key], os.environ)
        file._former = [*filter(None, former)]
        return file

    @classmethod
    def of(
        cls, parts: Iterable[object], environment: Mapping[str, str], *, legacy_parts: Iterable[object] = ()
    ) -> ResumeFile:
        """Return the resume file for a key. The ``repr`` of each part must be stable across releases.

        Pass ``legacy_parts`` if earlier releases used other parts.
        """
        parts = tuple(parts)
        key, legacy_key = (
            hashlib.sha256(repr(values).encode()).hexdigest()[:32]
            for values in ((None, *parts), (environment.get("SWARM_URL"), *(legacy_parts or parts)))
        )
        return cls(state_directory(environment) / "crawls" / legacy_key, key)

    def job(
        self,
        client: Client,
        *,
        warn: Callable[[str], object] = lambda message: None,
        read: Callable[[Path], str | None] = _read_job,
    ) -> str | None:
        """Return the unfinished job, or None if this swarm has none for the key.

        Args:
            client: A client for the swarm.
            warn: Called with a message if a job was saved but the root does not have it.
            read: A function that returns the job ID in a file, if any.

        Raises:
            ApiError: The root did not say whether it has the job, so a new one might be a duplicate.
        """
        missing = {}
        for path in dict.fromkeys(self._list_paths()):
            if not (job := read(path)) or not _JOB_ID.fullmatch(job):  # no file, or a corrupt one
                continue
            if _has_job(client, job):
                self.path = path
                self.assign(job)
                return job
            if path.suffix != _REPLACED:
                missing[path] = job
        self.missing = missing
        if missing:
            warn(f"this root does not have the saved job {', '.join(missing.values())}; starting a new job")
        return None

    def assign(self, job: str) -> Path:
        """Name the file after a job, and return its path. Missing jobs are kept, as another root may have them."""
        for path, missing_job in self.missing.items():
            with suppress(FileNotFoundError):
                path.replace(path.with_name(f"{self.key}.{missing_job}{_REPLACED}"))
        previous, self.path, self.missing = self.path, self.path.with_name(f"{self.key}.{job}"), {}
        self.path.parent.mkdir(parents=True, exist_ok=True)
        with suppress(FileNotFoundError):
            previous.replace(self.path)
        return self.path

    def save(self, job: str) -> None:
        """Save the job ID."""
        self.assign(job).write_text(f"{job}\n")

    def delete(self) -> None:
        """Delete the file, so that the same command starts a new crawl."""
        self.path.unlink(missing_ok=True)

    def _list_paths(self) -> list[Path]:
        paths = [self.path, *sorted(self.path.parent.glob(f"{self.key}*"), reverse=True)]
        for file in self._former:
            paths += file._list_paths()
        return paths
