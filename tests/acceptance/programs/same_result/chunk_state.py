"""The calls of a chunk share one copy of the objects that their function has bound, or that they all get."""

import functools
import multiprocessing

from _pace import ITEMS, pause


class Finder:
    found = 0

    def find(self):
        self.found += 1
        return self.found


def number(finder, _item):
    pause()
    return finder.find()


with multiprocessing.get_context("fork").Pool(2) as pool:
    finder = Finder()
    items = [*ITEMS, *ITEMS]
    print(pool.map(functools.partial(number, finder), items), pool.starmap(number, [(finder, one) for one in items]))
