"""Analyses whose modules only the parser process should import.

A caller passes a function to ``Parser.run``, which calls it in that process. Each function here imports its
implementation when it is called. An analysis in a module that the caller imports anyway needs no entry.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from swarm.apps.crawler.extract.hints import ScriptSigns
from swarm.apps.crawler.extract.learning.findings import Endpoint, Finding, PageKinds, Proposal

if TYPE_CHECKING:
    from swarm.apps.crawler.extract.html_tree import HtmlPage
    from swarm.apps.crawler.extract.page_data import PageData
    from swarm.apps.crawler.extract.xml_tree import XmlPage

    Pages = Sequence[tuple[HtmlPage | XmlPage, PageData]]


def read_signs(pages: Pages) -> list[ScriptSigns]:
    from swarm.apps.crawler.extract import script_signs

    return script_signs.read_signs(pages)


def compare_pages(pages: Pages) -> tuple[bool, bool]:
    from swarm.apps.crawler.extract import script_signs

    return script_signs.compare_pages(pages)


def suggest_types(pages: Pages) -> list[tuple[str, int]]:
    from swarm.apps.crawler.extract.auto import suggest

    return suggest.suggest_types(pages)


def learn_pattern(pages: Pages) -> str:
    from swarm.apps.crawler.extract.auto.lists import find

    return find.learn_pattern(pages)


def find_endpoint(pages: Pages, *, rows: Sequence[Mapping[str, Any]]) -> Endpoint | None:
    from swarm.apps.crawler.extract.learning import endpoints

    return endpoints.find_endpoint(pages, rows)


def propose_selectors(pages: Pages, *, examples: Mapping[str, str], each: str | None) -> Proposal:
    from swarm.apps.crawler.extract.learning.examples import propose_selectors

    return propose_selectors(pages, examples=examples, each=each)


def list_safe_links(pages: Pages, *, keep_routes: bool) -> dict[str, bool]:
    from swarm.apps.crawler.extract.learning import examples

    return examples.list_safe_links(pages, keep_routes=keep_routes)


def learn_model(pages: Pages, *, each: str) -> tuple[str, list[str]]:
    from swarm.apps.crawler.extract.auto import site_model

    return site_model.learn_model(pages, each=each)


def describe_kind(
    pages: Pages, *, examples: Mapping[str, str], fields: Mapping[str, str], related: Collection[str]
) -> PageKinds:
    from swarm.apps.crawler.extract.learning import kinds

    return kinds.describe_kind(pages, examples=examples, fields=fields, related=related)


def narrow_row_selector(pages: Pages, *, each: str, unwanted: Collection[str]) -> str | None:
    from swarm.apps.crawler.extract.learning import repeats

    return repeats.narrow_row_selector(pages, each=each, unwanted=unwanted)


def find_repairs(
    pages: Pages,
    *,
    earlier: Sequence[Sequence[Mapping[str, Any]]],
    selectors: Mapping[str, str],
    each: str | None,
    fields: Sequence[str],
) -> dict[str, Finding]:
    from swarm.apps.crawler.extract.learning import repair

    return repair.find_repairs(pages, earlier=earlier, selectors=selectors, each=each, fields=fields)
