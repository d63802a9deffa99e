"""Generated pages with little but their content, like those of small sites. The public data sets have none."""

from __future__ import annotations

import random
import re
from collections.abc import Iterator
from typing import Final

from auto_tasks.harness import Page

_WORDS: Final = [
    "tea",
    "mill",
    "lane",
    "roof",
    "harvest",
    "valley",
    "spring",
    "water",
    "market",
    "garden",
    "bridge",
    "school",
    "river",
    "stone",
    "field",
]
_CARD: Final = "<div class=card><a href={url}><img src=a.jpg></a><h3><a href={url}>{title}</a></h3>{price}</div>"
#: The markup around the records, and that of one record.
_LISTS: Final = (
    ("{}", "<div class=item><b>{title}</b><p>{short} {date}</p></div>"),
    ("{}", "<div><h2>{title}</h2><p>{price}</p></div>"),
    ("{}", "<h3><a href={url}>{title}</a></h3><p>{long}</p>"),
    ("{}", "<article><h2><a href={url}>{title}</a></h2><p>{long}</p></article>"),
    ("{}", "<div class=item><b>{title}</b> <a href={url}/more>Details</a><br><a href={url}>{short}</a></div>"),
    ("{}", "<div class=item><div><a href={url}>{title}</a></div><div>by <a href=/by{url}>{name}</a></div></div>"),
    ("{}", _CARD),
    ("<ul>{}</ul>", "<li><a href={url}>{title}</a>: {short}"),
    ("<p>{short}</p><ul>{}</ul>", "<li><a href={url}>{title}</a>"),
    ("<ul>{}</ul>", "<li>{date} <a href={url}>{title}</a>"),
    ("<dl>{}</dl>", "<dt><a href={url}>{title}</a><dd>{short}"),
    ("<table>{}</table>", "<tr><td>{title}<td>{short}<td><a href={url}.pdf>PDF</a>"),
    ("<table>{}</table>", "<tr><td>{date}<td><a href=/by{url}>{name}</a><td><a href={url}>{title}</a>"),
    ("<table>{}</table>", "{row}<td><a href={url}><img src=a.jpg></a><br><a href={url}>{title}</a><br>{price}"),
    ("<table>{}</table>", "{row}<td><a href={url}>{title}</a><br>{short}"),
    ("<div class=line>{}</div>", "{line}<div class=cell><a href={url}>{title}</a><p>{short}</p></div>"),
)
#: Repeated parts of pages that are not lists.
_OTHERS: Final = (
    ("{}", "<p>{long}</p>"),
    ("{}", "<p>{short}</p>"),
    ("{}", "<p>{long} <a href={url}>{name}</a> {short}</p>"),
    ("{}", "<h2>{title}</h2><p>{long}</p>"),
    ("{}", "<section><h2>{title}</h2><p>{long}</p><p>{long}</p></section>"),
    ("<p>{long}</p><ul>{}</ul><p>{long}</p>", "<li>{short}"),
    ('<meta property="og:type" content=product><p>{price}</p><div>{}</div>', _CARD),
    ("<p>{long}</p>" * 8 + "<div>{}</div>", _CARD),
    ("<p>{price}</p><button>Add to cart</button><div>{}</div>", _CARD),
)


def generate_pages(count: int) -> Iterator[Page]:
    """Yield ``count`` pages of each template, labelled like those of ``records.read_lists``."""
    generator = random.Random(0)

    def write(low: int, high: int) -> str:
        return " ".join(generator.choices(_WORDS, k=generator.randint(low, high)))

    def invent(number: int) -> dict[str, str]:
        return {
            "title": f"{write(1, 4)} {_WORDS[number]}",
            "name": write(2, 2),
            "short": write(3, 9),
            "long": write(15, 80),
            "url": f"/{number}",
            "date": f"2024-05-{number + 10}",
            "row": "" if number % 3 else "<tr>",
            "line": "" if number % 3 else "</div><div class=line>",
            "price": f"${number + 2}.50",
        }

    for index, template in enumerate((*_LISTS, *_OTHERS) * count):
        outer, inner = template
        values = [invent(number) for number in range(generator.randint(3, 12 if template in _LISTS else 6))]
        content = outer.format("".join(inner.format(**one) for one in values), **invent(0))
        names = re.findall(r"{(title|short|long|date|price)}", inner)
        records = [[re.sub(r"\W", "", one[name]) for name in names] for one in values] if template in _LISTS else []
        labels = {"page_type": "generated", "records": records}
        yield Page(f"generated-{index}", f"https://{index}.example/", f"<h1>{write(1, 3)}</h1>{content}", labels)
