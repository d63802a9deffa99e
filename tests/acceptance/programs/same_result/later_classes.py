"""A global that cannot be pickled refers to a class that earlier calls of the pool have used."""

import enum
import multiprocessing
import struct

from _pace import ITEMS, pause

Kind = enum.Enum("Kind", "A B")
FORMATS = {Kind.A: struct.Struct("<i")}


def name(_):
    pause()
    return Kind.A.name


def has_format(_):
    pause()
    return Kind.A in FORMATS


with multiprocessing.get_context("fork").Pool(2) as pool:
    print(set(pool.map(name, ITEMS)), set(pool.map(has_format, ITEMS)))
with multiprocessing.get_context("fork").Pool(2) as pool:
    print(set(pool.map(has_format, ITEMS)))
