"""A worker that can be embedded in another program.

::

    from swarm.worker import Worker

    async def crawl(task, tools):
        page = await tools.fetch(task.urls[0])
        return [{"url": page.final_url, "bytes": len(page.body)}]

    Worker("https://root.example/join#INVITE.KEYID", crawl=crawl).run()

Each keyword argument maps a task kind to the function that runs it. Its return value is stored, uploaded and reported
like that of a built-in kind, and the same leases, limits and robots.txt rules apply.
"""

from __future__ import annotations

from collections.abc import Callable

from swarm.apps.table import list_worker_applications
from swarm.errors import ConfigurationError, DirectoryLocked
from swarm.executors.base import Executor
from swarm.executors.function import Function, to_executor
from swarm.executors.function import FunctionExecutor as FunctionExecutor  # noqa: PLC0414 -- its documented location
from swarm.executors.registry import check_kind, check_version
from swarm.system.process.logs import configure_unless_done
from swarm.worker.settings import DEFAULT_DATA, WorkerSettings
from swarm.worker.start import start


class Worker:
    """A worker that runs in the current process.

    Args:
        link: the swarm's join link.
        settings: the options of ``swarm-worker``. Omit it to use the defaults.
        **executors: a function or an executor for each task kind.

    Raises:
        ConfigurationError: a keyword argument is not a valid kind, or not a function or executor that accepts
            ``(task, tools)``.
    """

    def __init__(self, link: str, *, settings: WorkerSettings | None = None, **executors: Function | Executor) -> None:
        self._link = link
        self._settings = settings or WorkerSettings()
        if self._settings.auto_update:
            raise ConfigurationError("an embedded worker cannot update itself", hint="remove auto_update")
        self._executors = {kind: _build_executor(kind, handler) for kind, handler in executors.items()}

    def run(self, *, say: Callable[[str], None] = print) -> None:
        """Run until SIGINT or SIGTERM. This must be called from the main thread.

        Logs go to standard error at ``settings.log_level``, unless structlog is already configured.

        Args:
            say: called with each line of the startup and shutdown messages.

        Raises:
            SwarmError: the worker failed. The exception's ``hint`` suggests a fix.
        """
        configure_unless_done(self._settings.log_level)
        is_default_data = self._settings.data is DEFAULT_DATA
        applications = list_worker_applications(self._settings)
        try:
            start(
                self._settings,
                self._link,
                applications,
                say=say,
                executors=self._executors,
                is_default_data=is_default_data,
            )
        except DirectoryLocked as exc:
            hint = 'stop that process, or pass settings=WorkerSettings(data=Path("my-worker")) to use another directory'
            raise DirectoryLocked(str(exc), hint=hint) from None


def _build_executor(kind: str, handler: Function | Executor) -> Executor:
    try:
        check_kind(kind)
        executor = to_executor(handler)
        check_version(executor)
    except ConfigurationError as exc:
        raise ConfigurationError(f"kind {kind}: {exc}", hint=exc.hint) from None
    return executor
