"""The labels that divide a list into sections, such as the day above each day's events.

A divider and its section resemble a heading and its paragraphs. The difference is that a section consists of records.
"""

from __future__ import annotations

import itertools
from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from swarm.apps.crawler.extract.auto.dates import is_day
from swarm.apps.crawler.extract.auto.lists.boxes import HEADINGS, Box, Layout, is_twin
from swarm.apps.crawler.extract.auto.lists.columns import MAX_LABEL_CHARACTERS
from swarm.apps.crawler.extract.visible_text import BLOCKS

#: The share of the repeated elements in the sections that must look like records.
MIN_RECORD_SHARE: Final = 0.8
#: The records of a section are at most this deep in a wrapper, as in ``div > table > tbody > tr``.
MAX_WRAPPERS: Final = 3
#: These title what follows them. A date in another element may be a field.
_TITLES: Final = HEADINGS - {"h1"} | {"dt"}
_CAPTIONS: Final = _TITLES | {"tr"}


class _Section(NamedTuple):
    label: Box
    #: The siblings up to the next label or heading.
    boxes: list[Box]
    #: The next label follows them directly.
    is_closed: bool


class Dividers:
    """The dividers of a page, and the elements in their sections."""

    def __init__(self, layout: Layout) -> None:
        self._labels: set[int] = set()
        self._owners: dict[int, Box] = {}
        #: The first piece of text of each day's divider.
        self._days: set[int] = set()
        #: The dividers that may belong to the record above them instead.
        self._ambiguous: set[int] = set()
        for labels in _group_labels(layout):
            are_days = 2 * sum(is_day(layout.read_text(label)) for label in labels) >= len(labels)
            sections = _list_sections(layout, labels)
            if _close_records(layout, sections):
                continue
            if _divide_days(layout, sections) if are_days else _divide_topics(layout, sections):
                self._labels.update(label.index for label in labels)
                self._owners.update((box.index, section.label) for section in sections for box in section.boxes)
                self._days.update(label.text_start for label in labels if are_days)
                if labels[0].tag not in _TITLES and _follows_record(layout, sections):
                    self._ambiguous.update(label.index for label in labels)

    def __contains__(self, box: Box) -> bool:
        return box.index in self._labels

    def find_above(self, record: Box) -> Box | None:
        """Return the divider of the section that a record is in."""
        lineage = itertools.islice(record.iter_lineage(), MAX_WRAPPERS + 1)
        return next((self._owners[box.index] for box in lineage if box.index in self._owners), None)

    def find_caption(self, record: Box) -> Box | None:
        """Return the divider above a record, unless it may describe the previous record."""
        divider = self.find_above(record)
        return None if divider is None or divider.index in self._ambiguous else divider

    def is_next(self, box: Box, record: Box) -> bool:
        """Return whether a later sibling of a record ends its section."""
        return box in self and self.find_above(record) is not None

    def are_together(self, one: Box, other: Box) -> bool:
        """Return whether two boxes are siblings in the same section, or in none."""
        return one.parent is other.parent and self.find_above(one) is self.find_above(other)

    def are_sections(self, boxes: Sequence[Box]) -> bool:
        """Return whether most boxes are dividers, or begin with that of a day, perhaps below its month."""
        count = sum(box in self or not self._days.isdisjoint(range(box.text_start, box.text_stop)[:2]) for box in boxes)
        return 2 * count > len(boxes)


def _group_labels(layout: Layout) -> Iterator[list[Box]]:
    """Return the short blocks of each kind and path that may title what follows them."""
    groups: dict[tuple[int, str], list[Box]] = defaultdict(list)
    for box in layout.boxes[1:]:
        is_short = 0 < box.size <= MAX_LABEL_CHARACTERS and box.size < (box.parent or box).size
        if is_short and _is_label(layout, box):
            groups[box.path, box.kind].append(box)
    return (labels for labels in groups.values() if len(labels) > 1 or is_day(layout.read_text(labels[0])))


def _is_label(layout: Layout, box: Box) -> bool:
    if box.tag in ("td", "th") or (box.tag not in BLOCKS and box.tag != "time"):
        return False
    if box.tag == "tr" and sum(cell.size > 0 for cell in layout.iter_children(box)) > 1:
        return False
    is_plain = box.tag in HEADINGS or box.text_stop - box.text_start == 1
    return (is_plain and not layout.find_href(box)) or is_day(layout.read_text(box))


def _list_sections(layout: Layout, labels: Sequence[Box]) -> list[_Section]:
    members = set(labels)
    sections = []
    for label in labels:
        boxes = []
        is_closed = False
        for box in layout.iter_followers(label):
            is_closed = box in members
            if is_closed or _is_outer_heading(layout, box, label):
                break
            if box.size:
                boxes.append(box)
        sections.append(_Section(label, boxes, is_closed))
    return sections


def _is_outer_heading(layout: Layout, box: Box, label: Box) -> bool:
    is_outer = box.tag in HEADINGS and (label.tag not in HEADINGS or box.tag <= label.tag)
    return is_outer and not layout.find_href(box)


def _follows_record(layout: Layout, sections: Sequence[_Section]) -> bool:
    """Return whether the first label is below a record like those in the sections."""
    first = sections[0].label
    boxes = next((section.boxes for section in sections if section.boxes), None)
    if not boxes:
        return False
    above = [box for box in layout.iter_children(first.parent or first) if box.size and box.index < first.index]
    has_link = bool(layout.find_href(boxes[0]))
    return any(
        _is_alike(box, boxes[0]) and bool(layout.find_href(box)) == has_link and not box.element.css_first("th")
        for box in above[-len(boxes) :]
    )


def _close_records(layout: Layout, sections: Sequence[_Section]) -> bool:
    """Return whether labels are parts of their records: one is above the first label, and none is below the last."""
    if sections[0].label.tag == "tr":  # it would become a record of its own
        return False
    starts = [section.boxes[0] for section in sections if section.boxes]
    if any(_is_alike(box, starts[0]) for box in sections[-1].boxes):
        return False
    return _follows_record(layout, sections)


def _divide_topics(layout: Layout, sections: Sequence[_Section]) -> bool:
    """Return whether labels such as categories divide records. Each may also be the title of one record."""
    if not any(section.is_closed and section.boxes for section in sections):
        return False
    starts = _find_records(layout, sections)
    records = [*itertools.chain(*starts)]
    if not records or records[0].tag in ("p", "dd", "ul", "ol") or not _are_rich(layout, records):
        return False
    # The properties of a record begin with the same name each time.
    names = {layout.texts[boxes[0].text_start] for boxes in starts}
    if len(names) == 1 and any(map(str.isalpha, names.pop())):
        return False
    return all(layout.find_href(box) for box in records) or (records[0].tag == "tr" and _are_uneven(starts))


def _divide_days(layout: Layout, sections: Sequence[_Section]) -> bool:
    """Return whether dates divide records. Each may also be a field of one record."""
    is_caption = sections[0].label.tag in _CAPTIONS
    if any(section.is_closed for section in sections) or (is_caption and len(sections) == 1):
        return _repeat_records(layout, sections) or _alternate(layout, sections)
    # Each date has its own wrapper, as that of a record has too.
    labels = [section.label for section in sections]
    is_leading = all(label.parent and label.parent.text_start == label.text_start for label in labels)
    return is_leading and _repeat_records(layout, sections, needs_uneven=not is_caption)


def _repeat_records(layout: Layout, sections: Sequence[_Section], *, needs_uneven: bool = False) -> bool:
    """Return whether some sections have several records, directly or in a wrapper."""
    for _ in range(MAX_WRAPPERS + 1):
        starts = _find_records(layout, sections)
        if _are_uneven(starts) or (starts and not needs_uneven and _are_rich(layout, [*itertools.chain(*starts)])):
            return True
        sections = _unwrap(layout, sections)
    return False


def _find_records(layout: Layout, sections: Sequence[_Section]) -> list[list[Box]]:
    """Return the first element of each record, by section. The result is empty unless a section has several."""
    filled = [section for section in sections if section.boxes]
    if not filled:
        return []
    model = filled[0].boxes[0]
    starts = [[box for box in section.boxes if _is_alike(box, model)] for section in filled]
    is_regular = 2 * sum(_is_alike(section.boxes[0], model) for section in filled) > len(filled)
    if is_regular and _end_like_records(filled, model) and _look_like_records(layout, [*itertools.chain(*starts)]):
        return list(filter(None, starts))
    return []


def _end_like_records(sections: Sequence[_Section], model: Box) -> bool:
    """Return whether a section ends as its records do. After a label within a record, the next record begins."""
    pairs = (pair for section in sections for pair in itertools.pairwise(section.boxes))
    endings = {before.kind for before, box in pairs if _is_alike(box, model)}
    whole = [section for section in sections if section.is_closed] or sections
    return any(section.boxes[-1].kind in endings for section in whole)


def _unwrap(layout: Layout, sections: Sequence[_Section]) -> list[_Section]:
    """Replace the wrapper in each section, such as a ``ul``, by its children. Return nothing if one has none."""
    unwrapped = []
    for section in (one for one in sections if one.boxes):
        children = [box for box in layout.iter_children(section.boxes[0]) if box.size and box.tag != "thead"]
        is_list = children and section.boxes[0].tag != "tr" and all(_is_alike(box, children[0]) for box in children)
        # The rest of the page may follow the last wrapper. Any other that has siblings is part of a record.
        if not is_list or (len(section.boxes) > 1 and section is not sections[-1]):
            return []
        unwrapped.append(section._replace(boxes=children))
    return unwrapped


def _alternate(layout: Layout, sections: Sequence[_Section]) -> bool:
    """Return whether each label is followed by one record, and the first label is above all of them."""
    if not all(section.boxes and (len(section.boxes) == 1 or not section.is_closed) for section in sections):
        return False
    if _follows_record(layout, sections):
        return False
    records = [section.boxes[0] for section in sections]
    return all(_is_alike(box, records[0]) for box in records) and _look_like_records(layout, records)


def _is_alike(box: Box, model: Box) -> bool:
    return is_twin(box, model) or (box.kind == model.kind != box.tag)


def _look_like_records(layout: Layout, boxes: Sequence[Box]) -> bool:
    """Return whether boxes have their own links or several fields, unlike the paragraphs of a text."""
    hrefs = set()
    count = 0
    for box in boxes:
        first, href = layout.owners[box.text_start], layout.find_href(box)
        if box.tag == "p":
            href = first.href
        has_fields = box.tag not in ("p", "ul", "ol") and first is not box and box.text_stop - box.text_start > 1
        count += has_fields or bool(href and href not in hrefs)
        hrefs.add(href)
    return count >= MIN_RECORD_SHARE * len(boxes)


def _are_rich(layout: Layout, records: Sequence[Box]) -> bool:
    """Return whether records are more than one text each, which could be the fields of a single record."""
    return all(
        box.text_stop - box.text_start > 1
        or box.tag == "li"
        or any(inner.tag == "img" or inner.tag in HEADINGS for inner in layout.list_inside(box))
        for box in records
    )


def _are_uneven(starts: Sequence[Sequence[Box]]) -> bool:
    return len(set(map(len, starts))) > 1
