"""Globals that cannot be pickled refer to the script's classes."""

import enum
import functools
import multiprocessing
import struct

from _pace import ITEMS, pause


class Kind(enum.Enum):
    A = 1


class Circle:
    radius = 1


@functools.singledispatch
def area(shape):
    return 0


@area.register
def _(shape: Circle):
    return 3 * shape.radius**2


FORMATS = {Kind.A: struct.Struct("<i")}


def run(shape):
    pause()
    return area(shape), Kind.A in FORMATS


if __name__ == "__main__":
    Circle.radius = 2
    print(set(multiprocessing.get_context("fork").Pool(2).map(run, [Circle() for _ in ITEMS])))
