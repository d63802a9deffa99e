"""Template strings are globals, arguments and results."""
# since: 3.14

import dataclasses
import multiprocessing
from string.templatelib import Template

from _pace import ITEMS, pause


@dataclasses.dataclass
class User:
    name: str


WIDTH = 8
HEADER = t"{WIDTH:>{WIDTH}} {User('Ada')!r}"


def run(template: Template):
    pause()
    values = list(template.values)
    return t"{values}{values} of {len(values):03}" + template, HEADER, template.interpolations[0]


if __name__ == "__main__":
    results = multiprocessing.Pool(2).map(run, [t"item {item!s} {(item, b'')}" for item in ITEMS])
    print(results, all(joined.values[0] is joined.values[1] for joined, _, _ in results))
