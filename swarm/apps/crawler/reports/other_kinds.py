"""The note on the pages that a job leaves out because of their kind, as after ``--example``."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from swarm.apps.crawler.extract.required import PAGE_CONDITION
from swarm.apps.crawler.reports import catalog
from swarm.client.jobs.report import JobFinding

if TYPE_CHECKING:
    from swarm.content.manifest import UrlOutcome


def is_rowless(page: UrlOutcome) -> bool:
    """Return whether a page was read and gave no row."""
    return page.record_count == 0 and page.body is not None and not page.is_sitemap_or_feed


def list_other_kinds(spec: Mapping[str, Any], rowless: int) -> list[JobFinding]:
    """Return the note if the spec selects pages by their markup or URL, and some gave no row."""
    if rowless and str(spec.get("each")).startswith(PAGE_CONDITION):
        return [catalog.OTHER_KINDS.create(rowless, condition=spec["each"])]
    if rowless and isinstance(globs := spec.get("extract_from"), list | tuple) and globs:
        return [catalog.OTHER_URLS.create(rowless, condition=" or ".join(map(str, globs)))]
    return []
