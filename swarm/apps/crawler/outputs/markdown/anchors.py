"""Anchors for the fragments that saved pages link to.

A worker converts one page at a time, so it cannot know which IDs other pages need, and rows would be cluttered if it
kept them all. Instead, the blocks of the stored page are aligned with those of its Markdown when a folder is written.
"""

from __future__ import annotations

import re
import zlib
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence, Set
from itertools import pairwise
from typing import Any, Final

from selectolax.lexbor import LexborHTMLParser, LexborNode

from swarm.apps.crawler.extract.document import assemble_document
from swarm.apps.crawler.extract.visible_text import BLOCKS
from swarm.apps.crawler.outputs.markdown.links import CONTAINERS, FENCED_CODE

#: A block of Markdown: code, a table cell, or a line after its markers. Bars separate only the cells of a row.
_MARKDOWN_BLOCK: Final = re.compile(
    rf"""{FENCED_CODE}
    | (?: (?P<line>^{CONTAINERS}(?:\#{{1,6}}[ ])?(?!\|)) | \|[ ]? | <br> )
      (?P<text> (?(line) .*+ | (?:\\.|(?!<br>)[^\n|])*+ ) )""",
    re.MULTILINE | re.VERBOSE,
)
_NOT_TEXT: Final = re.compile(r"\]\(<?\w+:(?:\\.|[^\n()\\]|\([^\s()]*+\))*+\)|</?(?:su[bp]|[bis]|em|strong|del)>")
#: A more frequent text, such as "Yes" in a table, does not help to align the others, and would take quadratic time.
_MAX_REPEATS: Final = 50
#: In an ID, these could end the tag, the table cell or the paragraph, or command a terminal.
_UNSAFE_IN_ID: Final = re.compile(r"""[&<>"`|\\\]\x00-\x1f\x7f-\x9f]""")
_NOT_LETTER: Final = re.compile(r"[\W_]+")


def describe_targets(page: str) -> dict[str, Any]:
    """Return the checksums of a page's blocks of text, and the block at which each of its IDs starts."""
    tree = LexborHTMLParser(page.encode("utf-8", "replace"))
    assemble_document(tree, page)
    tree.strip_tags(["script", "style", "svg"])
    blocks: list[int] = []
    ids: dict[str, int] = {}
    text = ""
    for node in _walk(tree.body):
        if node is None:
            blocks += _list_checksum(text)
            text = ""
        elif node.is_text_node:
            text += node.text_content or ""
        elif name := node.id or (node.attributes.get("name") if node.tag == "a" else None):
            ids.setdefault(name, len(blocks))
    return {"blocks": blocks, "ids": ids}


def _walk(root: LexborNode | None) -> Iterator[LexborNode | None]:
    """Yield elements and text in document order, and None at each edge of a block."""
    pending: list[LexborNode | None] = [root]
    while pending:
        yield (node := pending.pop())
        if node is not None and node.is_element_node:
            children = [child for child in node.iter(include_text=True) if not child.is_comment_node]
            for child in reversed(children):
                is_block = node.tag != "pre" and child.tag in BLOCKS
                pending += (None, child, None) if is_block else (child,)
    yield None


def _list_checksum(text: str) -> list[int]:
    letters = _NOT_LETTER.sub("", text)
    return [zlib.crc32(letters.encode(errors="replace"))] if letters else []


def insert_anchors(text: str, targets: Mapping[str, Any], fragments: Set[str]) -> str:
    """Add an anchor to a page's Markdown for each fragment that is among its ``describe_targets``."""
    wanted = {name: block for name, block in targets["ids"].items() if name in fragments}
    if not wanted:
        return text
    found = [(match, checksum) for match in _MARKDOWN_BLOCK.finditer(text) for checksum in _read_block(match)]
    positions = _align(targets["blocks"], [checksum for _, checksum in found])
    anchors: dict[int, str] = {}
    for name, block in wanted.items():
        anchor = '<a id="{}"></a>'.format(_UNSAFE_IN_ID.sub(lambda match: f"&#{ord(match[0])};", name))
        anchors[positions[block]] = anchors.get(positions[block], "") + anchor
    pieces, end = [], 0
    for position, anchor in sorted(anchors.items()):
        offset, suffix = _find_place(found[position][0]) if position < len(found) else (len(text), "")
        pieces += [text[end:offset], "\n\n" * (offset == len(text)), anchor, suffix]
        end = offset
    return "".join(pieces) + text[end:]


def _read_block(match: re.Match[str]) -> list[int]:
    if match["fence"]:
        return _list_checksum(match[0].partition("\n")[2])  # the first line names the language
    return _list_checksum(_NOT_TEXT.sub("", match["text"]))


def _find_place(block: re.Match[str]) -> tuple[int, str]:
    """Return the offset of a block's anchors, and the text that must follow them."""
    if not block["fence"]:
        return block.start("text"), ""
    markers = block.string[block.start() : block.start("fence")]
    return block.start("fence"), "\n" + re.sub(r"[^>]", " ", markers)


def _align(source: Sequence[int], converted: Sequence[int]) -> list[int]:
    """Map each block of the source, and its end, to a converted block. An omitted block maps to the next one."""
    positions: list[int] = []
    pairs = [(-1, -1), *_match_blocks(source, converted), (len(source), len(converted))]
    for (start, first), (stop, limit) in pairwise(pairs):
        last = max(first + 1, limit - 1)
        positions += (min(first + offset, last) for offset in range(1, stop - start))
        positions.append(limit)
    return positions


def _match_blocks(source: Sequence[int], converted: Sequence[int]) -> list[tuple[int, int]]:
    """Return the indexes of a longest common subsequence (Hunt and Szymanski). ``difflib`` can take cubic time."""
    places = defaultdict(list)
    for position, checksum in enumerate(converted):
        places[checksum].append(position)
    # For each length, the subsequence that ends earliest in ``converted``, as a linked list.
    chains: list[tuple[int, int, Any]] = []
    for index, checksum in enumerate(source):
        for position in reversed(places[checksum]) if len(places[checksum]) <= _MAX_REPEATS else ():
            length = bisect_left(chains, position, key=lambda chain: chain[1])
            chains[length : length + 1] = [(index, position, chains[length - 1] if length else None)]
    pairs = []
    chain = chains[-1] if chains else None
    while chain:
        pairs.append(chain[:2])
        chain = chain[2]
    return pairs[::-1]
