"""A program for Python 3.15 that imports swarm, although its environment lacks that."""

import dataclasses
import sys
import typing
from string.templatelib import Template
lazy from fractions import Fraction

import swarm
lazy import not_installed

if typing.TYPE_CHECKING:
    from decimal import Decimal

MISSING = sentinel("MISSING")


@dataclasses.dataclass
class Answer:
    version: tuple[int, int]
    default: int | MISSING
    options: frozendict
    text: Template
    share: Fraction
    price: Decimal | None = None


def answer(options: frozendict, default: not_installed.Number = MISSING) -> Answer:
    size = options["size"]
    return Answer(sys.version_info[:2], default, options, t"{size} of {1e16}", Fraction(1, size))


if __name__ == "__main__":
    with swarm.Pool() as pool:
        found = pool.submit(answer, frozendict(size=2), MISSING).result()
    print(found.version, found.default is MISSING, found.options, found.text.values, found.share)
