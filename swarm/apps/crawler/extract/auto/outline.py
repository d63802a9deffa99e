"""A page as a sequence of paragraphs, and the choice of those that are an article's text.

Unlike ``main_content``, this module needs no optional dependency, so every installation returns the same text.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import Final

from selectolax.lexbor import LexborNode

from swarm.apps.crawler.extract.auto.body.layout import Layout, Paragraph, Totals
from swarm.apps.crawler.extract.auto.body.model import choose_paragraphs
from swarm.apps.crawler.extract.boilerplate import NEVER_CONTENT
from swarm.apps.crawler.extract.formulas import map_tex
from swarm.apps.crawler.extract.visible_text import (
    BLOCKS,
    SUPERSCRIPT,
    is_hidden_markup,
    is_struck,
    separate_superscripts,
)

_NEIGHBOUR_LINKS: Final = "a:is([rel~=prev], [rel~=next], *:is(.pager, .pagination, .previous, .prev, .next) *)"
_DESCRIPTION: Final = 'meta[property="og:description"], meta[name=description]'
#: A box with one of these is an advertisement, a teaser or a pull quote.
_NOT_IN_NOTE: Final = "form, input, button, img, blockquote, q"


class Outline:
    """The visible paragraphs of a page, in document order."""

    def __init__(self, root: LexborNode) -> None:
        self.paragraphs: list[Paragraph] = []
        self._root = root
        #: The indexes of each visible element's paragraphs, by ``mem_id``.
        self._spans: dict[int, range] = {}
        self._read()

    def locate(self, element: LexborNode) -> range | None:
        """Return the indexes of the paragraphs that an element contains or is part of, or None if it is hidden."""
        return self._spans.get(element.mem_id)

    def read_text(self, element: LexborNode) -> str:
        return " ".join(self.paragraphs[index].text for index in self.locate(element) or ())

    def select_body(self, headline: int) -> tuple[list[int], bool]:
        """Return the indexes of the paragraphs that are a headline's text, and whether the choice is clear."""
        body, is_clear = choose_paragraphs(self.build_layout(headline))
        neighbours = self._find_neighbour_links()
        while body and (self.paragraphs[body[-1]].is_heading or body[-1] in neighbours):
            body.pop()
        return sorted({*body, *self._find_other_lines(body), *self._find_notes(body)}), is_clear

    def build_layout(self, headline: int) -> Layout:
        """Return the input of the model that chooses the text."""
        meta = self._root.css_first(_DESCRIPTION)
        description = (meta.attributes.get("content") if meta else None) or ""
        return Layout(self.paragraphs, self.locate, headline, " ".join(description.split()))

    def _find_neighbour_links(self) -> set[int]:
        """Return the paragraphs that link to the previous or the next article."""
        indexes = {index for link in self._root.css(_NEIGHBOUR_LINKS) for index in self.locate(link) or ()}
        return {index for index in indexes if 2 * self.paragraphs[index].link_chars > len(self.paragraphs[index].text)}

    def _find_other_lines(self, body: list[int]) -> Iterator[int]:
        """Yield the lines of each ``p`` element of which at least half was chosen, such as the verses of a poem."""
        elements = (self.paragraphs[index].element for index in body)
        for span, count in Counter(self._spans[element.mem_id] for element in elements if element.tag == "p").items():
            if 2 * count >= len(span):
                yield from span

    def _find_notes(self, body: list[int]) -> Iterator[int]:
        """Yield the paragraphs of the boxes of prose within a text. The model's training labels leave most out."""
        if not body:
            return
        links = Totals(2 * line.link_chars >= len(line.text) for line in self.paragraphs)
        start = body[0] + 1
        for box in self._root.css("aside, .admonition, [role=note]"):
            span = self.locate(box)
            if not span or span.start < start or span.stop > body[-1] or links[span]:
                continue
            if self.paragraphs[span[-1]].text.endswith(".") and not box.css_first(_NOT_IN_NOTE):
                yield from span
                start = span.stop

    def _read(self) -> None:
        skipped = {element.mem_id for element in self._root.css(f"head, {NEVER_CONTENT}")}
        formulas = map_tex(self._root)
        runs: list[str] = []
        link_chars = link_depth = pre_depth = 0
        blocks = [self._root]
        first: LexborNode | None = None

        def end_paragraph() -> None:
            nonlocal link_chars
            if not runs:
                return
            text = separate_superscripts("".join(runs))
            if text := text.strip("\n").rstrip() if pre_depth else " ".join(text.split()):
                self.paragraphs.append(Paragraph(text, link_chars, blocks[-1], first))
            runs.clear()
            link_chars = 0

        ancestors: list[tuple[LexborNode, str, int]] = []
        node = self._root.first_child
        while node is not None or ancestors:  # pages nest too deeply for recursion
            if node is None:
                node, tag, start = ancestors.pop()
                link_depth -= tag == "a"
                if tag in BLOCKS:
                    end_paragraph()
                    pre_depth -= tag == "pre"
                    blocks.pop()
                self._spans[node.mem_id] = range(start, len(self.paragraphs) + (tag not in BLOCKS and bool(runs)))
            elif (text := formulas.get(node.mem_id, node.text_content)) is not None:
                if runs or not text.isspace():
                    first = first if runs else node.parent
                    runs.append(text)
                    link_chars += len(text.strip()) if link_depth else 0
            elif node.is_element_node and not self._is_skipped(node, skipped):
                tag = node.tag or ""
                link_depth += tag == "a"
                if tag == "sup" and runs:
                    runs.append(SUPERSCRIPT)
                if tag == "br" and pre_depth and runs:
                    runs.append("\n")
                    node = node.next
                    continue
                if tag in BLOCKS:
                    end_paragraph()
                    pre_depth += tag == "pre"
                    blocks.append(node)
                ancestors.append((node, tag, len(self.paragraphs)))
                node = node.first_child
                continue
            node = node.next

    def _is_skipped(self, element: LexborNode, skipped: set[int]) -> bool:
        tag, attributes = element.tag, element.attributes
        is_skipped = element.mem_id in skipped or is_hidden_markup(tag, attributes) or is_struck(tag, attributes)
        # Scripts reveal a hidden page, and an unclosed nav swallows the rest of one.
        return is_skipped and element.css_first("h1, main") is None
