"""Adapters for the released helpers of ``swarm schedule``, ``swarm run`` and ``swarm submit``."""

from __future__ import annotations

import uuid
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import attrs
import click

from swarm._compat.resume_keys import name_tokens
from swarm.cli.crawling.job_arguments import COMMANDS, read_job_file
from swarm.cli.crawling.scheduled_job import open_scheduled_job, refuse_options
from swarm.cli.options.output import NO_OUTPUT as NO_OUTPUT  # noqa: PLC0414 -- a released name
from swarm.client import Receipt
from swarm.crawler.jobs.definition import format_arguments
from swarm.jobs.locks import state_directory
from swarm.jobs.runner import list_job_options
from swarm.wire import NewTask

__all__ = ["SubmissionRecorder", "active_recorder", "run_recorded"]


@attrs.frozen
class SubmissionRecorder:
    """A stand-in for the client that passes a job to ``save`` instead of submitting it."""

    name: str
    save: Callable[..., object]
    output_options: dict[str, Any] = attrs.field(factory=dict)

    def submit(self, tasks: Iterable[NewTask], *, name: str | None = None, **job_options: Any) -> Receipt:
        self.save(tasks, job_name=name, **job_options)
        return Receipt(job="", created=0, duplicates=0)

    def refuse(self, **options: object) -> None:
        refuse_options(self.name, options)


def active_recorder() -> SubmissionRecorder | None:
    """Return None, because commands no longer run with a recorder."""
    return None


def run_recorded(command: click.Command, arguments: Iterable[str], recorder: SubmissionRecorder) -> None:
    """Record the job that a ``crawl`` or ``submit`` command would submit."""
    with open_scheduled_job(recorder.name, [command.name or "", *arguments], recorder.output_options) as submission:
        recorder.submit(submission.tasks, name=submission.name, **list_job_options(submission))


def expand_job_file(
    arguments: Sequence[str], *, schedule: SubmissionRecorder | None = None
) -> tuple[click.Command, list[str]]:
    """Translate the arguments of ``swarm run`` to the job's command and its arguments."""
    job, parameters = read_job_file(arguments, schedule_output=schedule.output_options if schedule else None)
    flags = ["--json"] if parameters.get("as_json") else []
    return COMMANDS[job.command], [*job.urls, *format_arguments(job.values), *flags]


class Token:
    """An idempotency token, saved until a submission completes."""

    def __init__(self, path: Path, legacy_name: str | None = None) -> None:
        self.path = path
        self.legacy_name = legacy_name or path.name
        with suppress(FileNotFoundError):
            path.with_name(self.legacy_name).replace(path)
        self.is_resumed = path.exists()
        if not self.is_resumed:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(uuid.uuid4().hex)
        self.value = path.read_text()

    @classmethod
    def of(cls, name: str | None, parts: Iterable[str], environment: Mapping[str, str]) -> Token:
        file_name, legacy_name = name_tokens(name, parts, environment)
        return cls(state_directory(environment) / "submissions" / file_name, legacy_name)

    def delete(self) -> None:
        self.path.unlink(missing_ok=True)

    forget = delete
