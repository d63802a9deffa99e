"""The applications that the front ends pass to the core."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from swarm.apps.crawler.parsing.parser_client import ParserProcess
    from swarm.worker.application import WorkerApplication
    from swarm.worker.settings import WorkerSettings


def list_worker_applications(
    settings: WorkerSettings, *, parser_process: ParserProcess | None = None
) -> list[WorkerApplication]:
    """Return the applications for one worker. ``parser_process`` is a parser that the caller has already started."""
    from swarm.apps.functions.worker.application import Functions

    applications: list[WorkerApplication] = [Functions()]
    if settings.crawl:  # a host does not get the crawler's files
        from swarm.apps.crawler.worker.application import Crawler

        applications.insert(0, Crawler(parser_process))
    return applications
