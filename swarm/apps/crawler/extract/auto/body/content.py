"""The features of the first regression: a paragraph's text, and the names of the elements around it."""

from __future__ import annotations

import math
import re
from collections.abc import Iterator
from functools import lru_cache
from typing import Final

from swarm.apps.crawler.extract.auto.body.layout import MAX_MEDIUM_CHARS, Layout, measure_text

_WORD: Final = re.compile(r"[^\W\d]+|[©|@]")
_SENTENCE_END: Final = re.compile(r"[.!?。！？।؟][\"'”’»“)」]?$")
#: Meta descriptions are often cut, so only their start is compared.
_DESCRIPTION_CHARS: Final = 40
#: Beyond 256 characters, length is no further evidence.
_MAX_LENGTH_BITS: Final = 9


def describe_content(layout: Layout) -> Iterator[list[str]]:
    """Yield the names of each paragraph's features."""
    for index, (paragraph, block) in enumerate(zip(layout.paragraphs, layout.blocks, strict=True)):
        if index in layout.excluded:
            yield ["excluded"]
            continue
        text = paragraph.text
        ending = _classify_ending(text[-2:])
        features = [
            f"kind:{layout.kinds[index]}",
            f"tag:{block.tag}",
            f"tags:{block.parent and block.parent.tag}>{block.tag}",
            f"length:{min(measure_text(text).bit_length(), _MAX_LENGTH_BITS)}",
            f"links:{math.ceil(4 * paragraph.link_chars / len(text))},{ending == 'sentence'}",
            f"ending:{ending}",
        ]
        if index <= layout.headline:
            features.append("above")
        if copy := layout.copies[index]:
            features.append(copy)
        if len(text) >= _DESCRIPTION_CHARS and layout.description.startswith(text[:_DESCRIPTION_CHARS]):
            features.append("description")
        # The words of a long paragraph are its subject, and say little about its role.
        if len(text) <= MAX_MEDIUM_CHARS and (words := _WORD.findall(text.lower())):
            features += [f"first_word:{words[0]}", *[f"word:{word}" for word in set(words)]]
        inner, start = block, layout.starts[index]
        if paragraph.start is not None and start is not block:
            is_whole = len(start.span) > 1 or 2 * len(paragraph.start.text()) > len(text)
            features.append(f"start:{start.link or start.tag},{is_whole}")
            inner = start if is_whole else block
        yield features + _describe_names(block.names, inner.outer_names, layout.common_names)


@lru_cache(maxsize=1024)
def _describe_names(own: frozenset[str], outer: frozenset[str], common: frozenset[str]) -> list[str]:
    groups = {"own": own - common, "box": outer - common, "name": outer}
    return [f"{prefix}:{name}" for prefix, names in groups.items() for name in names]


def _classify_ending(text: str) -> str:
    if _SENTENCE_END.search(text):
        return "sentence"
    return "word" if text[-1].isalpha() else "digit" if text[-1].isdigit() else text[-1]
