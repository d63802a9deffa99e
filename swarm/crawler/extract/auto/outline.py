"""A page as a sequence of paragraphs, and the choice of those that are an article's text.

Unlike ``main_content``, this module needs no optional dependency, so every installation returns the same text.
"""

from __future__ import annotations

import itertools
import re
from functools import cache
from typing import Final

import attrs
from selectolax.lexbor import LexborNode

from swarm.crawler.extract.boilerplate import BOILERPLATE, COMMENTS, NEVER_CONTENT, describe
from swarm.crawler.extract.visible_text import BLOCK, SUPERSCRIPT, is_hidden, separate_superscripts

_BODY_MARKUP: Final = "[itemprop~=articleBody], .entry-content, .e-content, .post-content, .wp-block-post-content"
#: Page builders make every paragraph a "widget", and most "hidden" classes apply to a label or one screen size.
_MISLEADING: Final = re.compile(r"widget|hidden|(?:has|with|no)[-_]\w+")
_OUTSIDE: Final = re.compile(rf"^(?:footer|figcaption)\b|cookie|{COMMENTS.pattern}")
_HEADING: Final = re.compile(r"h[1-6]")
#: Labels, buttons and captions are about this long. Only the rest of a paragraph is evidence of content.
LABEL_CHARS: Final = 25
#: What a character of a link costs a container, where a character of prose earns 1.
LINK_PENALTY: Final = 1.0
#: The smallest container with this share of the best score wins, because wider ones add unrelated prose.
MIN_SCORE_SHARE: Final = 0.85
#: An element with more of the prose is a wrapper, although it is named like boilerplate ("has-sidebar").
MAX_BOILERPLATE_SHARE: Final = 0.5
MAX_LINK_SHARE: Final = 0.8
#: An ``article`` element with less prose may hold only the headline and a summary.
MIN_ARTICLE_CHARS: Final = 1000


@attrs.frozen
class Paragraph:
    """Text that no block boundary or line break interrupts."""

    text: str
    link_chars: int
    #: The innermost block element around the text.
    element: LexborNode

    @property
    def prose_chars(self) -> int:
        return max(0, len(self.text) - self.link_chars - LABEL_CHARS)

    @property
    def is_heading(self) -> bool:
        return _HEADING.fullmatch(self.element.tag or "") is not None


class Outline:
    """The visible paragraphs of a page, in document order."""

    def __init__(self, root: LexborNode) -> None:
        self.paragraphs: list[Paragraph] = []
        self._root = root
        #: The indexes of each visible element's paragraphs, by ``mem_id``.
        self._spans: dict[int, range] = {}
        #: Block elements that contain text, innermost first.
        self._blocks: list[LexborNode] = []
        self._read()

    def locate(self, element: LexborNode) -> range | None:
        """Return the indexes of the paragraphs that an element contains or is part of, or None if it is hidden."""
        return self._spans.get(element.mem_id)

    def read_text(self, element: LexborNode) -> str:
        return " ".join(self.paragraphs[index].text for index in self.locate(element) or ())

    def select_body(self, headline: int) -> tuple[list[int], bool]:
        """Return the indexes of the paragraphs below a headline that are its text, and whether markup confirms it."""
        end = self._find_end(headline)
        prose = [line.prose_chars * (headline < index < end) for index, line in enumerate(self.paragraphs)]
        dropped = self._find_boilerplate(prose, headline)
        totals = _accumulate(
            [
                0 if index in dropped else prose[index] - LINK_PENALTY * paragraph.link_chars * (not prose[index])
                for index, paragraph in enumerate(self.paragraphs)
            ]
        )
        spans = [self._spans[element.mem_id] for element in self._blocks]
        scores = [totals[span.stop] - totals[span.start] for span in spans]
        threshold = MIN_SCORE_SHARE * max(scores, default=0)
        marked = [span for element in self._root.css(_BODY_MARKUP) if (span := self.locate(element))]
        candidates = [span for span, score in zip(spans, scores, strict=True) if score >= threshold > 0]
        container = min(candidates, key=len, default=range(0))
        # Markup restores the short paragraphs around a single long one.
        container = next((span for span in marked if not container or _contains(span, container)), container)
        body = [
            index
            for index in container
            if headline < index < end and index not in dropped and not self._is_link(self.paragraphs[index])
        ]
        while body and self.paragraphs[body[-1]].is_heading:
            body.pop()
        return body, container in marked

    def _find_end(self, headline: int) -> int:
        """Return where the headline's ``article`` element ends. Some sites append further articles to a page."""
        for element in reversed(self._root.css("article")):
            span = self.locate(element) or range(0)
            if headline in span and sum(self.paragraphs[index].prose_chars for index in span) >= MIN_ARTICLE_CHARS:
                return span.stop
        return len(self.paragraphs)

    def _is_link(self, paragraph: Paragraph) -> bool:
        return (
            paragraph.link_chars > MAX_LINK_SHARE * len(paragraph.text)
            and not paragraph.is_heading
            and not paragraph.text.endswith(".")
        )

    def _find_boilerplate(self, prose: list[int], headline: int) -> set[int]:
        named = [
            (self._spans[element.mem_id], _MISLEADING.sub("", describe(element)))
            for element in self._blocks
            if headline not in self._spans[element.mem_id]
        ]
        dropped = {index for span, names in named if _OUTSIDE.search(names) for index in span}
        totals = _accumulate([chars * (index not in dropped) for index, chars in enumerate(prose)])
        for span, names in named:
            if totals[span.stop] - totals[span.start] <= MAX_BOILERPLATE_SHARE * totals[-1] and BOILERPLATE.search(
                names
            ):
                dropped.update(span)
        return dropped

    def _read(self) -> None:
        skipped = {element.mem_id for element in self._root.css(f"head, {NEVER_CONTENT}")}
        runs: list[str] = []
        link_chars = link_depth = pre_depth = 0
        blocks = [self._root]

        def end_paragraph() -> None:
            nonlocal link_chars
            text = separate_superscripts("".join(runs))
            if text := text.strip("\n").rstrip() if pre_depth else " ".join(text.split()):
                self.paragraphs.append(Paragraph(text, link_chars, blocks[-1]))
            runs.clear()
            link_chars = 0

        ancestors: list[tuple[LexborNode, str, int]] = []
        node = self._root.first_child
        while node is not None or ancestors:  # pages nest too deeply for recursion
            if node is None:
                node, tag, start = ancestors.pop()
                link_depth -= tag == "a"
                if _is_block(tag):
                    end_paragraph()
                    pre_depth -= tag == "pre"
                    blocks.pop()
                    if len(self.paragraphs) > start:
                        self._blocks.append(node)
                self._spans[node.mem_id] = range(start, len(self.paragraphs) + (not _is_block(tag) and bool(runs)))
            elif node.is_text_node:
                text = node.text_content or ""
                if runs or not text.isspace():
                    runs.append(text)
                    link_chars += len(text.strip()) if link_depth else 0
            elif node.is_element_node and not self._is_skipped(node, skipped):
                tag = node.tag or ""
                link_depth += tag == "a"
                if tag == "sup" and runs:
                    runs.append(SUPERSCRIPT)
                if _is_block(tag):
                    end_paragraph()
                    pre_depth += tag == "pre"
                    blocks.append(node)
                ancestors.append((node, tag, len(self.paragraphs)))
                node = node.first_child
                continue
            node = node.next

    def _is_skipped(self, element: LexborNode, skipped: set[int]) -> bool:
        # Scripts reveal a hidden page, and an unclosed nav swallows the rest of one.
        return (element.mem_id in skipped or is_hidden(element)) and element.css_first("h1, main") is None


@cache
def _is_block(tag: str) -> bool:
    return BLOCK.fullmatch(tag) is not None


def _contains(outer: range, inner: range) -> bool:
    return outer.start <= inner.start and inner.stop <= outer.stop


def _accumulate(values: list[float] | list[int]) -> list[float]:
    return [0, *itertools.accumulate(values)]
