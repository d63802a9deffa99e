"""The page docs/reference/findings.md."""

from __future__ import annotations

import html
from collections.abc import Iterator
from string import Formatter

from swarm.apps.crawler.reports import catalog
from swarm.system.text.counts import number_of

INTRODUCTION = """# Findings

A [job's report](../completeness.md) consists of findings. `swarm show JOB --json` and `GET /v1/jobs/{id}/report` return
them with these fields:

| Field | Meaning |
|---|---|
| `code` | A stable name, from the table below unless there is a `source` |
| `source` | `failure` for a [failure reason](errors.md#task-failure-reasons), or `skip` for a reason for \
[skipping links](errors.md#skipped-links) or [ending a list](errors.md#incomplete-pagination). \
[Their severity](completeness.md#failed-pages-and-skipped-links) depends on the job. |
| `severity` | `note`, `doubt`, `gap` or `bad` |
| `count` | The number of affected pages, rows or links. It is 1 for a finding about the whole job. |
| `message` | A description, which may change between releases |
| `example` | One affected URL, with any details |
| `remedy` | The parts of a sentence: text, `{"options": {"render": ["auto"]}}` and `{"command": ["retry", "JOB"]}` |
| `limit` | Your own limit that the job reached, such as `--max-pages 50` |

## Codes

| Code | Severity | Message | Remedy |
|---|---|---|---|"""


def findings() -> Iterator[str]:
    yield INTRODUCTION
    for kind in vars(catalog).values():
        if isinstance(kind, catalog.FindingType):
            texts = " | ".join(_fill(template, kind.noun) for template in (kind.message, kind.remedy))
            yield f"| `{kind.code}` | {kind.severity} | {texts} |"


def _fill(template: str, noun: str) -> str:
    """Replace each placeholder with its name in capitals."""
    values = {name: name.upper() for _, name, _, _ in Formatter().parse(template) if name}
    values["count"] = "N" + number_of(2, noun).removeprefix("2")
    return html.escape(template.format_map(values), quote=False)
