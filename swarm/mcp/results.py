"""A job's status and rows, as a model receives them."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import Any, Final

import attrs
import orjson

from swarm.client import Client, Result
from swarm.crawler.links.skips import Skip
from swarm.crawler.outputs.row_notes import RowNotes
from swarm.crawler.outputs.verdict import Evidence, Verdict, describe_skip, is_gap
from swarm.mcp.paging import PagedText
from swarm.model import TERMINAL, Status
from swarm.wire import JobView

__all__: list[str] = []

#: Messages quote URLs and errors that a site controls.
MAX_MESSAGE_CHARS: Final = 600
MAX_MESSAGES: Final = 10
#: Replacements for the commands and options in shared messages, which a model cannot use.
_REWORDINGS: Final = {
    r"swarm try": "try_fields",
    r"run the command again, or: swarm retry \S+": "start the job again",
    r"try again with: swarm results \S+": "call the tool again",
    r"swarm why URL has each reason": "the _error column has each reason",
    r" \(to skip them: --purpose \S+\)": "",
    r"--purpose": "this use",
}


class JobResults:
    """The rows and the verdict of a finished job. Creating it downloads all results.

    Args:
        client: A client for the swarm.
        job: The job's final status.
        max_pages: The server's limit. The model did not choose it, so a crawl that reaches it is incomplete.
    """

    def __init__(self, client: Client, job: JobView, *, max_pages: int | None = None) -> None:
        self.row_count = 0
        self.first_result: Result | None = None
        evidence, notes = Evidence(), RowNotes()

        def encode_rows() -> Iterator[bytes]:
            for result in client.results(job.id):
                self.first_result = self.first_result or result
                evidence.record(result)
                notes.record(result)
                for row in ({"_url": result.urls[0]} | record for record in result.records):
                    self.row_count += 1
                    yield orjson.dumps(row, option=orjson.OPT_APPEND_NEWLINE)

        self._rows = PagedText(encode_rows())
        self.verdict: Verdict = evidence.judge(job, client.warnings(job.id))
        spec = next((task.spec for task in client.tasks(job=job.id)), {})
        self.notes = [*map(str, self.verdict.dead_links), *notes.describe(), *notes.describe_empty_fields(spec)]
        if crawl := job.crawl:
            for reason in (reason for reason in crawl.left_out if not is_gap(reason, crawl.rules)):
                gap = describe_skip(reason, crawl)
                if reason == Skip.MAX_PAGES and crawl.rules.max_pages == max_pages:
                    gap = attrs.evolve(gap, remedy="narrow the crawl, or ask the user to raise swarm mcp --max-pages")
                    self.verdict = attrs.evolve(self.verdict, gaps=(*self.verdict.gaps, gap))
                elif crawl.rules.scope != "page":
                    self.notes.append(str(gap))

    def describe(self) -> dict[str, Any]:
        """Return the verdict, with the causes of any gaps."""
        is_complete = self.verdict.is_complete
        return {
            "complete": is_complete,
            "verdict": str(self.verdict) if is_complete else "Incomplete",
            "gaps": shorten(self.verdict.gaps),
            "notes": shorten(self.notes),
        }

    def read_rows(self, cursor: str | None) -> dict[str, Any]:
        """Return the rows at a cursor, or a fragment of a row that does not fit in a response."""
        part = self._rows.read(cursor)
        rows = [] if part.is_fragment else [orjson.loads(line) for line in part.text.encode().splitlines()]
        fragment = {"row_fragment": part.text} if part.is_fragment else {}
        return {"rows": rows, **fragment, "total_rows": self.row_count, "next_cursor": part.next_cursor}


def count_finished(job: JobView) -> int:
    return sum(job.counts.get(status, 0) for status in TERMINAL)


def explain_wait(client: Client, job: JobView) -> list[str]:
    """Return the reasons why an unfinished job may not be making progress."""
    reasons = [f"{stall.message}; {stall.hint}" for stall in job.stalls]
    status = Status.PENDING if job.counts.get(Status.PENDING) else Status.WAITING
    if not job.counts.get(Status.ACTIVE) and (task := next(client.tasks(job=job.id, status=status), None)):
        why = client.why(task.id)
        reasons += [
            why["message"],
            *(one["refusal"]["message"] for one in why.get("workers", ()) if one.get("refusal")),
        ]
    return shorten(dict.fromkeys(reasons))


def shorten(messages: Iterable[object]) -> list[str]:
    """Reword messages for a model, and limit their number and length."""
    texts = list(map(_reword, messages))
    return texts if len(texts) <= MAX_MESSAGES else [*texts[:MAX_MESSAGES], f"and {len(texts) - MAX_MESSAGES} more"]


def _reword(message: object) -> str:
    text = str(message)
    for pattern, replacement in _REWORDINGS.items():
        text = re.sub(pattern, replacement, text)
    return text if len(text) <= MAX_MESSAGE_CHARS else f"{text[:MAX_MESSAGE_CHARS]}…"
