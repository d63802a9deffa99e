"""The copies of the script's definitions behave as the originals."""

import collections.abc
import dataclasses
import enum
import functools
import multiprocessing
import typing

import _shapes
from _pace import ITEMS, pause

Metres = typing.NewType("Metres", float)


class Planet(enum.Enum):
    EARTH = (5.97, 6.37)
    HOME = EARTH

    def __init__(self, mass, radius):
        self.density = mass / radius**3


class Unit(enum.StrEnum):
    def __new__(cls, symbol, factor):
        member = str.__new__(cls, symbol)
        member._value_ = symbol
        member.factor = factor
        return member

    KILOMETRE = ("km", 1000)


class Bag:
    __slots__ = ("__hidden", "items")

    def __init__(self):
        self.items = self.__hidden = []


class Pair(typing.NamedTuple):
    left: int


class Owner:
    pass


@dataclasses.dataclass(frozen=True, slots=True)
class Parcel:
    owners: list["Owner"]


@functools.singledispatch
def weigh(_value):
    return 0


@weigh.register
def _(_value: Bag):
    return 3


@_shapes.describe.register
def _(_value: Bag):
    return "a bag"


collections.abc.Sequence.register(Bag)
_shapes.Shape.register(Bag)


def run(bag: Bag, kind=Metres) -> Metres:
    pause()
    found = [
        kind is Metres is typing.get_type_hints(run)["return"],
        (Planet["HOME"].density, Unit("km").factor),
        [hasattr(value, "__dict__") for value in (bag, Pair(1), Parcel([]))],
        typing.get_type_hints(Parcel),
        (isinstance(bag, collections.abc.Sequence), isinstance(bag, _shapes.Shape)),
        (weigh(bag), _shapes.describe(bag)),
    ]
    return repr(found).replace("__mp_main__", "__main__")


if __name__ == "__main__":
    print(set(multiprocessing.Pool(2).starmap(run, [(Bag(), Metres) for _ in ITEMS])))
