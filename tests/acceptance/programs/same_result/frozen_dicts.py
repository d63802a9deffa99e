"""A frozendict is a global, an argument, a key and a result."""
# since: 3.15

import dataclasses
import multiprocessing

from _pace import ITEMS, pause

DEFAULTS = frozendict(size=1, tags=("a", "b"))


class Settings(frozendict):
    pass


@dataclasses.dataclass(frozen=True)
class Point:
    x: int


def run(options):
    pause()
    merged = DEFAULTS | options
    if options["size"] % 2:
        return {merged: frozendict({(1, 2): [merged]})}
    shared = []
    return frozendict({Point(1): shared, merged: shared}), Settings(merged), {frozendict(at=Point(2))}


def count(options):
    """The calls of a chunk share the list."""
    pause()
    options["seen"].append(1)
    return len(options["seen"])


if __name__ == "__main__":
    with multiprocessing.Pool(2) as pool:
        results = pool.map(run, [frozendict(size=item) for item in ITEMS])
        first, second = results[0][0].values()
        print(results, first is second, pool.map(count, [frozendict(seen=[])] * len(ITEMS), chunksize=4))
