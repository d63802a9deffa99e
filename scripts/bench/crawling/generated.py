"""A generated site of any size, whose URLs have word slugs like those of most real sites.

Numbered URLs would all share one pattern, which hides any cost that grows with the number of patterns.
"""

from __future__ import annotations

import random
from itertools import product

SYLLABLES = ("ba", "den", "fi", "gor", "ka", "lum", "mi", "nor", "po", "ras", "si", "tan", "vo", "wen")
WORDS = ["".join(syllables) for syllables in product(SYLLABLES, repeat=3)]
MENU_LINKS = 10
CHILD_LINKS = 10
PARAGRAPH_BYTES = 250


class GeneratedSite:
    """Pages with a shared menu, links to their children in a tree, and links to random pages.

    Pages are assembled from prepared parts, because the server shares the machine with the crawler.
    """

    def __init__(self, pages: int, links: int, page_kb: int) -> None:
        rng = random.Random(0)
        self._titles = [f"{rng.choice(WORDS)} {WORDS[n // len(WORDS)]} {WORDS[n % len(WORDS)]}" for n in range(pages)]
        self.paths = ["/index.html", *(f"/articles/{title.replace(' ', '-')}" for title in self._titles[1:])]
        self._numbers = {path: number for number, path in enumerate(self.paths)}
        self._links = [
            f'<li><a href="{path}">{title}</a></li>' for path, title in zip(self.paths, self._titles, strict=True)
        ]
        self._paragraphs = [
            f'<p class="text"><em>{rng.choice(WORDS)}</em> {" ".join(rng.choices(WORDS, k=25))}.</p>'
            for _ in range(5000)
        ]
        self._random_links = links - MENU_LINKS - CHILD_LINKS
        self._paragraphs_per_page = (page_kb * 1000 - links * len(self._links[-1])) // PARAGRAPH_BYTES

    def read_page(self, path: str) -> bytes | None:
        if (number := self._numbers.get(path)) is None:
            return None
        rng, title, first_child = random.Random(number), self._titles[number], number * CHILD_LINKS + 1
        links = self._links[first_child : first_child + CHILD_LINKS]
        links += rng.choices(self._links, k=self._random_links + CHILD_LINKS - len(links))
        text = "".join(rng.choices(self._paragraphs, k=self._paragraphs_per_page))
        return (
            f'<!doctype html><html><head><meta charset="utf-8"><title>{title}</title></head><body>'
            f"<nav><ul>{''.join(self._links[:MENU_LINKS])}</ul></nav>"
            f"<main><h1>{title}</h1>{text}<ul>{''.join(links)}</ul></main></body></html>"
        ).encode()
