"""Recording of the jobs that ``crawl`` and ``submit`` build, for ``swarm schedule``."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any, Final

import attrs
import click

from swarm.errors import ConfigurationError

if TYPE_CHECKING:
    from swarm.client import Receipt
    from swarm.wire import NewTask

__all__ = ["SubmissionRecorder", "active_recorder", "run_recorded"]

_RECORDER: Final = "swarm.cli.submission_recorder"


@attrs.frozen
class SubmissionRecorder:
    """A stand-in for the client that passes a job to a callback instead of submitting it.

    Args:
        name: The schedule's name.
        save: Called with the tasks and the job's options.
    """

    name: str
    save: Callable[..., object]

    def submit(self, tasks: Iterable[NewTask], *, name: str | None = None, **job_options: Any) -> Receipt:
        """Record the tasks and return an empty receipt."""
        from swarm.client import Receipt

        self.save(tasks, job_name=name, **job_options)
        return Receipt(job="", created=0, duplicates=0)

    def refuse(self, **options: object) -> None:
        """Raise ``ConfigurationError`` if any of these options, which wait for a job or write its rows, is set."""
        if unsupported := [option for option, value in options.items() if value]:
            raise ConfigurationError(
                f"--{unsupported[0].replace('_', '-')} cannot be used in a schedule, whose jobs run on the root",
                hint=f"omit it, and export each run with: swarm results {self.name} --follow -o FILE",
            )


def active_recorder() -> SubmissionRecorder | None:
    """Return the current command's recorder, or None if it should submit normally."""
    recorder: SubmissionRecorder | None = click.get_current_context().meta.get(_RECORDER)
    return recorder


def run_recorded(command: click.Command, arguments: Iterable[str], recorder: SubmissionRecorder) -> None:
    """Run a ``swarm`` command and record the job that it would submit."""
    with command.make_context(f"swarm {command.name}", list(arguments)) as context:
        context.meta[_RECORDER] = recorder
        command.invoke(context)
