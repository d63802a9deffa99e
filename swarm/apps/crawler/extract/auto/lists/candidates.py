"""The groups of repeated elements and their records, for both ``--auto list`` and ``--example``."""

from __future__ import annotations

import itertools
import os.path
import re
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from operator import attrgetter
from typing import Final

import attrs

from swarm.apps.crawler.extract.auto.lists.boxes import HEADINGS, MIN_SIMILARITY, Box, Layout, compare_shapes, is_twin
from swarm.apps.crawler.extract.auto.lists.context import Context, Place
from swarm.apps.crawler.extract.auto.lists.dividers import Dividers

#: The share of their kinds of elements that a record and an element outside its group have in common.
MIN_OUTSIDE_SIMILARITY: Final = 0.6
#: A record with fewer kinds of descendants, such as ``li > a``, resembles too much else.
MIN_KINDS: Final = 2
_SITE_ROOT: Final = re.compile(r"(?:(?:https?:)?//[^/]*)?[./]*")


def group_boxes(boxes: Iterable[Box]) -> Iterator[list[Box]]:
    """Yield the siblings with one tag, and the boxes of one kind at one path, such as the cells of a grid."""
    levels: dict[int, list[Box]] = defaultdict(list)
    for box in boxes:
        levels[box.path].append(box)
    for level in filter(_has_siblings, levels.values()):
        families = {parent: list(family) for parent, family in itertools.groupby(level, attrgetter("parent"))}
        yield from (family for family in families.values() if len(family) > 1)
        kinds: dict[str, list[Box]] = defaultdict(list)
        for box in level:
            kinds[box.kind].append(box)
        yield from (group for group in kinds.values() if _has_siblings(group) and group != families[group[0].parent])


def _has_siblings(boxes: Sequence[Box]) -> bool:
    """Return whether some boxes share a parent. Boxes that each have their own are fields of the parents."""
    return len(boxes) > 1 and len(boxes) > len({box.parent for box in boxes})


def split_by_place(context: Context, group: Sequence[Box]) -> dict[Place, list[Box]]:
    """Return the boxes of a group in each part of the page that has several."""
    places: dict[Place, list[Box]] = defaultdict(list)
    for box in group:
        places[context.find_place(box)].append(box)
    return {place: boxes for place, boxes in places.items() if len(boxes) > 1}


def collect_records(context: Context, group: Sequence[Box]) -> list[Box]:
    """Return the records of a group and those that are missing from it, or nothing if it has fewer than two."""
    layout = context.layout
    group = [box for box in group if box not in context.dividers] or group
    records = _build_records(layout, group, context.dividers)
    if len(records) < 2:
        return []
    records += [box for box in _find_missing(context, records) if box not in context.dividers]
    return _drop_other_kinds(layout, sorted(records, key=attrgetter("index")))


def _find_missing(context: Context, records: Sequence[Box]) -> list[Box]:
    """Return the related boxes that are built like the records, and have a link or a heading."""
    layout, model = context.layout, find_model(records)
    if model.shape.bit_count() < MIN_KINDS or model.tag == "tr" or any(is_extended(layout, box) for box in records):
        return []
    missing, taken = [], {layout.boxes[box.index] for box in records}  # a record with followers is a copy
    for box in _list_related(context, records):
        if (
            box.tag == model.tag
            and compare_shapes(box, model) >= MIN_OUTSIDE_SIMILARITY
            and taken.isdisjoint(box.iter_lineage())
        ):
            inside = layout.list_inside(box)
            if taken.isdisjoint(inside) and any(one.href or one.tag in HEADINGS for one in inside):
                missing.append(box)
                taken.add(box)
    return missing


def _list_related(context: Context, records: Sequence[Box]) -> list[Box]:
    """Return the records' siblings, the boxes of their kinds that are as prominent, and the articles above them."""
    layout, place = context.layout, context.find_place(records[0])
    boxes = {box for parent in {box.parent or box for box in records} for box in layout.iter_children(parent)}
    for kind in {box.kind for box in records if box.kind != box.tag or box.tag == "article"}:
        for box in layout.by_kind[kind]:
            if context.find_place(box) <= place or (box.tag == "article" and box.index < records[0].index):
                boxes.add(box)
    return sorted(boxes, key=attrgetter("index"))


def _drop_other_kinds(layout: Layout, records: list[Box]) -> list[Box]:
    """Remove the boxes above a list that lack half of the fields of all its records, such as subcategories."""
    usual = _list_fields(layout, find_model(records))
    first = list(itertools.takewhile(lambda box: 2 * len(_list_fields(layout, box)) <= len(usual), records))
    if not first or 2 * len(first) >= len(records):
        return records
    rest = records[len(first) :]
    common = usual.intersection(*(_list_fields(layout, box) for box in rest))
    # A record can lack fields too, but it links to the same section of the site as the others.
    prefix = os.path.commonprefix([layout.find_href(box) for box in rest])  # noqa: RUF071 (it may be a query)
    section = "".join(re.split(r"(?<=[/=])", prefix)[:-1])  # neighbours may share the start of their names or IDs
    if _SITE_ROOT.fullmatch(section):
        kept = [box for box in first if box.parent is rest[0].parent and box.kind == rest[0].kind]
    else:
        kept = [box for box in first if layout.find_href(box).startswith(section)]
    return [box for box in first if box in kept or 2 * len(_list_fields(layout, box)) > len(common)] + rest


def _list_fields(layout: Layout, record: Box) -> set[str]:
    """Return the kinds of the elements that have a record's texts, and ``img`` if it has an image."""
    fields = {box.kind for box in layout.owners[record.text_start : record.text_stop]}
    return fields | {box.tag for box in layout.list_inside(record) if box.tag == "img"}


def _build_records(layout: Layout, group: Sequence[Box], dividers: Dividers) -> list[Box]:
    """Return the boxes of a group that are built like most of it, each with the siblings that belong to it.

    The result is empty if the boxes cannot be records.
    """
    model = find_model(group)
    if any(_is_grid_row(layout, box) for box in (group[0], model) if box.shape == model.shape):
        return []
    records = [box for box in group if _is_like(layout, box, model)]
    if len(records) > 2 and _is_header(layout, records[0], records[1:]):
        del records[0]
    if model.tag == "dt":
        return [extend_record(layout, term, lambda box: box.tag == "dd") for term in records]
    return _add_followers(layout, records, dividers) if len(records) > 1 else records


def find_model(group: Sequence[Box]) -> Box:
    """Return a typical box of a group: among a few, the one whose shape is closest to the others'."""
    sample = take_sample(group, 5)[::-1]  # the first is the most likely to be a header
    return max(sample, key=lambda box: sum(compare_shapes(box, other) for other in sample))


def take_sample(boxes: Sequence[Box], size: int) -> Sequence[Box]:
    """Return up to ``size`` evenly spaced boxes."""
    return boxes if len(boxes) <= size else [boxes[(2 * step + 1) * len(boxes) // (2 * size)] for step in range(size)]


def _is_like(layout: Layout, box: Box, model: Box) -> bool:
    if box.tag == "tr":  # headers have other cells, and captions fewer
        cells, usual = ([cell.tag for cell in layout.iter_children(row)] for row in (box, model))
        if "td" not in cells or len(cells) <= MIN_SIMILARITY * len(usual):
            return False
    shared = (box.kind == model.kind) + (box.shape & model.shape).bit_count()
    return box.shape == model.shape or shared >= MIN_SIMILARITY * (1 + model.shape.bit_count())


def _is_grid_row(layout: Layout, row: Box) -> bool:
    """Return whether a box consists of records: equally built parts that each have a link and something else."""
    cells = [box for box in layout.iter_children(row) if box.size]
    if len(cells) <= 1 or any((box.kind, box.shape) != (cells[0].kind, cells[0].shape) for box in cells):
        return False
    if row.tag == "tr" and row.parent and row.parent.parent and row.parent.parent.element.css_first("th"):
        return False
    hrefs = set()
    for cell in cells:
        inside = layout.list_inside(cell)
        if cell.text_stop - cell.text_start == 1 and all(box.tag != "img" for box in inside):
            return False
        hrefs.add(next((box.href for box in inside if box.href), ""))
    return "" not in hrefs and len(hrefs) == len(cells)


def _is_header(layout: Layout, row: Box, others: Sequence[Box]) -> bool:
    """Return whether a table row names the columns without ``th``: unlike the other rows, it has no digits."""
    if row.tag != "tr":
        return False
    has_digits = [any(map(str.isdigit, layout.read_text(box))) for box in (row, *take_sample(others, 5))]
    return not has_digits[0] and all(has_digits[1:])


def is_extended(layout: Layout, record: Box) -> bool:
    """Return whether a record covers more than its element."""
    return record.size > layout.boxes[record.index].size


def _add_followers(layout: Layout, records: list[Box], dividers: Dividers) -> list[Box]:
    """Extend records that have no element of their own, such as a heading and a paragraph."""
    pairs = [(left, right) for left, right in itertools.pairwise(records) if dividers.are_together(left, right)]
    apart = [(left, right) for left, right in pairs if left.text_stop < right.text_start]
    if 2 * len(apart) <= len(pairs):
        return records
    gaps = [list(_iter_followers(layout, left, right.index, dividers)) for left, right in apart]
    first = apart[0][0]
    if 2 * sum(any(is_twin(box, first) for box in gap) for gap in gaps) > len(gaps):
        return records  # the records between these have another class, such as "even"
    counts = Counter(kind for gap in gaps for kind in {box.kind for box in gap if box.size})
    usual = {kind for kind, count in counts.items() if 2 * count >= len(gaps)}
    longest = max(map(len, gaps))
    extended = []
    for record, stop in zip(records, [*(box.index for box in records[1:]), len(layout.boxes)], strict=True):
        followers = itertools.islice(_iter_followers(layout, record, stop, dividers), longest)
        own = itertools.takewhile(lambda box: not box.size or box.kind in usual, followers)
        extended.append(_extend(layout, record, list(own)))
    constant = {kind for kind, count in counts.items() if count == len(gaps)}
    if _starts_midway(layout, first, extended[-1], usual, constant):
        return []
    return extended[:-1] if _is_next_section(layout, records, extended[-1]) else extended


def _is_next_section(layout: Layout, records: Sequence[Box], last: Box) -> bool:
    """Return whether the last of several headings lacks both the link and the followers of the others."""
    has_links = [any(box.href for box in layout.list_inside(record)) for record in records]
    is_bare = last.tag in HEADINGS and not has_links[-1] and not is_extended(layout, last)
    return is_bare and len(records) > 2 and all(has_links[:-1])


def _starts_midway(layout: Layout, first: Box, last: Box, usual: set[str], constant: set[str]) -> bool:
    """Return whether some followers really begin the records, so that each record has a part of the next.

    Args:
        layout: The page.
        first: The first record, without followers.
        last: The last record, with them.
        usual: The kinds of followers that most records have.
        constant: Those that all records but the last have.
    """
    before = [box for box in layout.iter_children(first.parent or first) if box.size and box.index < first.index]
    lead = list(itertools.takewhile(lambda box: box.kind in usual, reversed(before)))
    if not lead:
        return False
    if any(box.tag in HEADINGS for box in lead) and all(box.tag not in HEADINGS for box in layout.list_inside(first)):
        return True
    ending = {box.kind for box in layout.list_inside(last)[1:] if box.size and box.parent is last.parent}
    return not is_extended(layout, last) or (lead[0].kind in constant and lead[0].kind not in ending)


def extend_record(layout: Layout, record: Box, belongs: Callable[[Box], bool]) -> Box:
    """Extend a record by the siblings that directly follow it and belong to it."""
    followers = layout.iter_followers(record)
    return _extend(layout, record, list(itertools.takewhile(lambda box: not box.size or belongs(box), followers)))


def _iter_followers(layout: Layout, record: Box, stop: int, dividers: Dividers) -> Iterator[Box]:
    """Yield the later siblings of a record that come before the index ``stop`` and the next divider."""
    for box in layout.iter_followers(record):
        if box.index >= stop or dividers.is_next(box, record):
            return
        yield box


def _extend(layout: Layout, record: Box, followers: Sequence[Box]) -> Box:
    """Return a box that covers a record, its followers and the bare text after them."""
    last, shape = (record, *followers)[-1], record.shape
    for box in followers:
        shape |= box.shape
    after = next(layout.iter_followers(last), None)
    text_stop = after.text_start if after else (record.parent or last).text_stop
    size = sum(map(len, layout.texts[record.text_start : text_stop]))
    return attrs.evolve(record, stop=last.stop, text_stop=text_stop, size=size, shape=shape, text=None)
