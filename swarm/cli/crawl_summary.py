"""The summary that ``swarm crawl`` prints."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Any, Final

import click

from swarm.cli.extraction import fitting, say_broken
from swarm.cli.results import rows_of
from swarm.cli.saving import without_ids

if TYPE_CHECKING:
    from swarm.client import Result
    from swarm.wire import JobView

#: What is said of the links that weren't followed, by the reason that the ledger keeps.
LEFT_OUT: Final = {
    "scope": "beyond --scope",
    "excluded": "excluded",
    "no_page": "to pictures, archives and the like",
    "depth": "deeper than --depth",
    "max_pages": "beyond --max-pages",
    "trap": "in patterns that never end",
    "budget": "beyond the budget",
}


class Tally:
    """Counts what results came to while their rows are written."""

    def __init__(self, *, no_ids: bool) -> None:
        self._no_ids = no_ids
        self.changes: Counter[str] = Counter()
        self.pages = 0
        self.assumed = 0
        self.duplicates = 0
        self.failed: dict[str, Result] = {}
        self.problems: list[str] = []
        self.broken: list[str] = []

    def rows(self, results: Iterable[Result]) -> Iterator[dict[str, Any]]:
        """The rows of all pages that gave some."""
        for result in results:
            self.note(result)
            if result.manifest is not None:
                yield from self.rows_in(result)

    def rows_in(self, result: Result) -> Iterator[dict[str, Any]]:
        """The rows of one."""
        for row in without_ids(fitting(rows_of(result), self.broken), self._no_ids):
            if "_change" in row:
                self.changes[row["_change"]] += 1
            yield row

    def note(self, result: Result) -> None:
        """Count one."""
        from swarm.model import DUPLICATE
        from swarm.wire import AGAIN

        self.failed.pop(result.task, None)  # somebody had it tried again
        if result.problem is not None:
            self.problems.append(f"{result.urls[0]}: {result.problem}")
        elif AGAIN in result.meta:
            return  # a page that was looked at once more, and has its row
        elif result.reason == DUPLICATE:
            self.duplicates += 1
        elif result.cid is not None:
            self.pages += 1
            self.assumed += sum(outcome.is_assumed for outcome in result.manifest.outcomes) if result.manifest else 0
        else:
            self.failed[result.task] = result


def print_summary(view: JobView, tally: Tally, *, written: int) -> None:
    """What gave nothing, and why; and the next useful command."""
    from swarm.cli.output import failure_text, number_of
    from swarm.model import Reason

    for problem in tally.problems:
        click.echo(f"error: {problem}", err=True)
    say_broken(tally.broken, f"; swarm results {view.id} --failed shows all")
    if tally.duplicates:
        click.echo(f"{number_of(tally.duplicates, 'URL')} more led to the same pages", err=True)
    first = {result.reason or result.status: result for result in reversed(tally.failed.values())}
    counts = Counter(result.reason or result.status for result in tally.failed.values())
    for reason, count in sorted(counts.items()):
        url, detail = first[reason].urls[0], first[reason].detail
        if reason == Reason.ROBOTS:
            click.echo(f"{number_of(count, 'page')} left out by the site's robots.txt, such as {url}", err=True)
        else:
            click.echo(f"{number_of(count, 'page')} failed: {failure_text(reason, url, detail)}", err=True)
    left_out = view.crawl.left_out if view.crawl else {}
    for reason, links in left_out.items():
        click.echo(f"{number_of(links, 'link')} not followed: {LEFT_OUT.get(reason, reason)}", err=True)
    if written:
        click.echo(f"swarm results {view.id} prints the rows again, swarm why URL what became of a page", err=True)
    else:
        click.echo("swarm why URL says what became of a page", err=True)
