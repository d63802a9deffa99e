"""The released interface of the crawl summary, as an adapter over the job report."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Any

from swarm.cli.crawling.crawl_summary import print_crawl_summary
from swarm.cli.crawling.link_graph import LinkGraph
from swarm.cli.options.output import without_ids
from swarm.cli.results.fields import print_warnings
from swarm.crawler.outputs.saving import default_rows, stream_rows
from swarm.crawler.reports import failures
from swarm.crawler.reports.builder import ReportBuilder
from swarm.crawler.reports.decisions import exit_code
from swarm.crawler.reports.verdict import Verdict

if TYPE_CHECKING:
    from swarm.client import Client, Result
    from swarm.wire import JobView

__all__: list[str] = []

ADVICE = {reason: failures.find_advice(reason, None) for reason in failures.ADVICE}


class CrawlStats:
    """A crawl's results. They are kept, because a report needs the job's status first."""

    def __init__(self, *, no_ids: bool, client: Client | None = None) -> None:
        self.link_graph = LinkGraph(client)
        self.evidence = None  # for save(evidence=...), which now needs none
        self._no_ids = no_ids
        self._results: list[Result] = []

    def rows(self, results: Iterable[Result]) -> Iterator[Mapping[str, Any]]:
        """Count results and yield their rows."""
        return stream_rows(results, self.record, self.rows_in)

    def rows_in(self, result: Result) -> Iterator[dict[str, Any]]:
        """Yield the rows of one result."""
        return without_ids(default_rows(result), self._no_ids)

    def record(self, result: Result) -> None:
        """Count one result."""
        self._results.append(result)
        self.link_graph.add(result)

    count = record

    def _start_report(self, job: JobView, spec: Mapping[str, Any] | None = None) -> ReportBuilder:
        builder = ReportBuilder(job, spec=spec)
        for result in self._results:
            builder.add(result)
        return builder


def print_summary(
    client: Client, job: JobView, stats: CrawlStats, *, has_fields: bool, spec: Mapping[str, Any] | None = None
) -> Verdict:
    """Print a crawl's summary, and return its verdict."""
    report = stats._start_report(job, spec).finish(client)
    print_crawl_summary(client, report, stats.link_graph if has_fields else None)
    return Verdict.of(report)


def check_strict(job: JobView, stats: CrawlStats) -> bool:
    """Return whether a crawl passes ``--strict``."""
    return not exit_code(stats._start_report(job).build(), "crawl", strict=True)


def report_warnings(client: Client, job: str) -> bool:
    """Print a finished job's warnings, and return whether there are any."""
    warnings = client.warnings(job)
    print_warnings(warnings)
    return bool(warnings)
