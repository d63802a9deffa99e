"""The properties by which candidate lists are ranked. After changing them, run ``scripts/dev/train_lists``."""

from __future__ import annotations

import itertools
import statistics
from collections.abc import Sequence
from math import log, log1p
from typing import Final

from swarm.apps.crawler.extract.auto.lists.boxes import HEADINGS, Box, Layout, compare_shapes
from swarm.apps.crawler.extract.auto.lists.candidates import is_extended, take_sample
from swarm.apps.crawler.extract.auto.lists.columns import AMOUNT, YEAR
from swarm.apps.crawler.extract.auto.lists.context import Context, Place

#: A list is described by this many of its records, and a record by its first boxes and characters.
SAMPLE_SIZE: Final = 3
MAX_BOXES: Final = 100
MAX_CHARACTERS: Final = 600
#: More of these are no further evidence.
FULL_COUNT: Final = 100
FULL_FIELDS: Final = 6
MAX_RELATED: Final = 8
SHORT_HEADLINE: Final = 25
FULL_HEADLINE: Final = 70
#: The length of a paragraph.
PROSE_UNIT: Final = 200


def describe_list(context: Context, records: Sequence[Box]) -> dict[str, float]:
    """Return the features of two or more records."""
    layout, sample = context.layout, take_sample(records, SAMPLE_SIZE)
    described = [_describe_record(layout, box) for box in sample]
    features = {name: sum(one[name] for one in described) / len(sample) for name in described[0]}
    features |= _describe_links(context, sample) | _describe_group(layout, records) | _describe_place(context, records)
    # An index has one text in each record, and little else on its page. Pairs of texts are the fields of records.
    is_bare = features["fields"] < log(2) and features["scattered"] < 1 / 2
    return features | {
        "bias": 1,
        "distinct_texts": len({layout.read_text(box) for box in sample}) / len(sample),
        "index": features["own_link"] * features["text_share"] ** 2 * is_bare,
        # An article or a product is often followed by a few related ones.
        "few_on_single_item": context.is_single_item and len(records) <= MAX_RELATED,
        # Long texts are the summaries of linked pages, or else the sections of an article.
        "unlinked_prose": features["prose_inside"] * (1 - features["own_link"]),
        "linked_prose": features["prose_inside"] * features["own_link"] * features["linked_title"],
    }


def _list_first(layout: Layout, record: Box) -> list[Box]:
    return layout.boxes[record.index : min(record.stop, record.index + MAX_BOXES)]


def _describe_record(layout: Layout, record: Box) -> dict[str, float]:
    boxes, text = _list_first(layout, record), layout.read_text(record)[:MAX_CHARACTERS]
    links = [box for box in boxes if box.tag == "a" and box.href]
    titles = [box for box in boxes if box.is_title and box.size]
    return {
        "headings": log(max(sum(box.tag in HEADINGS for box in titles), 1)),
        "linked_title": any(title.href or any(map(title.contains, links)) for title in titles),
        "image": any(box.tag == "img" for box in boxes),
        "price": AMOUNT.search(text) is not None,
        "year": YEAR.search(text) is not None,
        "digit": any(map(str.isdigit, text)),
        "fields": log(min(record.text_stop - record.text_start, FULL_FIELDS)),
        "extended": is_extended(layout, record),
        "paragraph": record.tag == "p",
        "table_row": record.tag == "tr",
        "item_tag": record.tag in ("li", "article", "dt"),
        "classed": record.kind != record.tag,
    }


def _describe_links(context: Context, sample: Sequence[Box]) -> dict[str, float]:
    hrefs = [{box.href for box in _list_first(context.layout, record)} - {""} for record in sample]
    shared = {href for one, other in itertools.combinations(hrefs, 2) for href in one & other}
    own = [one - shared for one in hrefs]
    external = [any(href.startswith("http") and context.site not in href for href in one) for one in own]
    return {
        "own_link": sum(map(bool, own)) / len(sample),
        "own_links": log(max(sum(map(len, own)) / len(sample), 1)),
        "external_link": sum(external) / len(sample),
    }


def _describe_group(layout: Layout, records: Sequence[Box]) -> dict[str, float]:
    count, sizes = len(records), [box.size for box in records]
    size = statistics.median_low(sizes)
    pairs = [(records[index - 1], records[index]) for index in range(1, count, max(count // SAMPLE_SIZE, 1))]
    return {
        "count": log(min(count, FULL_COUNT)),
        "long_records": log(max(size / MAX_CHARACTERS, 1)),
        "size_spread": log(max(sizes) / size),
        "size_steps": sum(abs(log(one.size / other.size)) for one, other in pairs) / len(pairs),
        "similarity": sum(itertools.starmap(compare_shapes, pairs)) / len(pairs),
        "text_share": (sum(sizes) / layout.boxes[0].size) ** 0.5,
        "box_share": (sum(box.stop - box.index for box in records) / len(layout.boxes)) ** 0.5,
        "scattered": len({box.parent for box in records}) / count,
    }


def _describe_place(context: Context, records: Sequence[Box]) -> dict[str, float]:
    headline, prose, first, last = context.headline, context.prose, records[0], records[-1]
    place = context.find_place(context.layout.boxes[records[len(records) // 2].index])
    size = sum(box.size for box in records)
    inside = sum(prose[box.text_stop] - prose[box.text_start] for box in records)
    above = max(prose[first.text_start] - prose[headline.text_start if headline else 0], 0)
    between = prose[last.text_stop] - prose[first.text_start] - inside
    below = prose[-1] - prose[last.text_stop]
    return {
        "in_carousel": place == Place.CAROUSEL,
        "above_headline": headline is not None and last.stop <= headline.index,
        "around_headline": headline is not None and any(box.contains(headline) for box in records),
        "prose_inside": inside / size,
        "prose_above": log1p(above / PROSE_UNIT),
        "prose_above_share": above / (above + size),
        "prose_between": log1p(between / PROSE_UNIT),
        "prose_below": log1p(below / PROSE_UNIT),
        # A shop's list has such buttons only in its records.
        "buy_button_above": context.buy_button is not None and context.buy_button < first.text_start,
        "single_item": context.is_single_item,
        # Articles have long headlines, and lists short ones.
        "headline_length": log(max(min(headline.size, FULL_HEADLINE) / SHORT_HEADLINE, 1)) if headline else 0,
        "shared_as_article": context.is_shared_as_article,
        "pager": context.has_pager,
    }
