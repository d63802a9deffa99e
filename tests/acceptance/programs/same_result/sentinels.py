"""A sentinel keeps its identity as a global, a default, an argument and a result."""
# since: 3.15

import dataclasses
import multiprocessing

from _pace import ITEMS, pause

MISSING = sentinel("MISSING", repr="<missing>")
_RENAMED = sentinel("renamed")
TABLE = {_RENAMED: "found"}


class Cache:
    EMPTY = sentinel("Cache.EMPTY")


@dataclasses.dataclass
class Entry:
    value: int | MISSING = MISSING


def run(value, default=MISSING):
    pause()
    checks = [value is one for one in (MISSING, default, Cache.EMPTY, dataclasses.MISSING, Entry().value)]
    return value, Entry(), {value: checks}, repr(value), TABLE[_RENAMED]


if __name__ == "__main__":
    values = [(MISSING, Cache.EMPTY, dataclasses.MISSING)[item % 3] for item in ITEMS]
    results = multiprocessing.Pool(2).map(run, values)
    print(results, all(result[0] is value for result, value in zip(results, values, strict=True)))
