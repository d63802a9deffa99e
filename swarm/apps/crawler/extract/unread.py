"""The parts of a response that could not be read, and whether its rows may lack data as a result."""

from __future__ import annotations

import gzip
import io
import re
import zlib
from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

from swarm.apps.crawler.extract.fields import JSONLD, read_field, source_of
from swarm.apps.crawler.extract.parse import GZIP_SIGNATURE
from swarm.apps.crawler.extract.required import select_excluded
from swarm.apps.crawler.extract.xml_tree import XmlPage
from swarm.content.losses import LossCode, LossLog

if TYPE_CHECKING:
    from swarm.apps.crawler.extract.html_tree import HtmlPage
    from swarm.apps.crawler.extract.page_data import PageData

#: The type with which a field starts, as in ``jsonld:Product[0].name``.
_JSONLD_TYPE: Final = re.compile(rf"\s*{JSONLD}:\s*([A-Z]\w*)")

Records = Sequence[Mapping[str, Any]]


def is_read_in_part(body: bytes, tree: HtmlPage | XmlPage) -> bool:
    """Return whether a body that has been parsed is XML or gzip data whose end was not reached."""
    if isinstance(tree, XmlPage):
        return tree.is_truncated
    if not body.startswith(GZIP_SIGNATURE):
        return False
    try:
        with gzip.open(io.BytesIO(body)) as file:
            while file.read1():
                pass
    except gzip.BadGzipFile:  # garbage after the data
        return False
    except (EOFError, zlib.error):
        return True
    return False


def count_losses(
    losses: LossLog,
    data: PageData,
    records: Records,
    *,
    selectors: Mapping[str, str],
    each: str | None,
    is_truncated: bool,
    has_links: bool,
) -> None:
    """Count the unread parts of a response that may hold rows or values that were asked for.

    If its links are extracted too, they report the truncation, as ``Skip.INCOMPLETE``.
    """
    if is_truncated and not has_links and (each is not None or _may_lack_values(records, selectors)):
        losses.add(LossCode.TRUNCATED_DOCUMENT)
    if selectors and _lacks_jsonld(data, records, selectors, each):
        losses.add(LossCode.UNREADABLE_JSONLD)
    if data.has_cut_json:
        losses.add(LossCode.CUT_JSON)


def count_excluded(tree: HtmlPage | XmlPage, each: str | None) -> int:
    """Count the elements that are not rows only because they lack the parts that ``each`` names."""
    if (excluded := select_excluded(each)) is None:
        return 0
    row = read_field("each", excluded)
    return 0 if row.selector is None or row.markup else len(tree.rows(row.selector, []))


def _may_lack_values(records: Records, names: Iterable[str]) -> bool:
    """Return whether more input could have changed some fields, because they are empty or are lists."""
    return any(record.get(name) is None or isinstance(record[name], list) for name in names for record in records)


def _lacks_jsonld(data: PageData, records: Records, selectors: Mapping[str, str], each: str | None) -> bool:
    fields = {name: text for name, text in selectors.items() if source_of(text) == JSONLD}
    queries = list(fields.values())
    if each is not None and source_of(each) == JSONLD:
        queries.append(each)
    elif not _may_lack_values(records, fields):
        return False
    types = [match[1] if (match := _JSONLD_TYPE.match(query)) else "" for query in queries]
    scripts = data.list_unreadable_jsonld()
    return any("@type" not in script or name in script for script in scripts for name in types)
