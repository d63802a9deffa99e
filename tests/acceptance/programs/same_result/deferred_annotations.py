"""Annotations are evaluated on first use, and may name what is defined later, or only for type checkers."""
# since: 3.14

import contextlib
import dataclasses
import functools
import inspect
import multiprocessing
import typing
from annotationlib import Format, get_annotations

from _pace import ITEMS, pause

if typing.TYPE_CHECKING:
    from decimal import Decimal

Vector = list[float]
type Price = Decimal | None


class Config:
    size: int
    name: str


class Shadowed:
    class Unit:
        pass

    unit: Unit
    weights: Vector
    price: Decimal

    def convert(self, unit: Unit) -> Decimal:
        pass


@dataclasses.dataclass
class Node:
    weights: Vector
    next: Node | None = None


@dataclasses.dataclass(slots=True)
class Order:
    price: Decimal
    parts: list[Order]


class Point(typing.NamedTuple):
    x: int
    price: Decimal = None


class Row(typing.TypedDict):
    weights: Vector
    parent: typing.NotRequired[Row]


class Sale(Row):
    price: Decimal


class Offer(typing.TypedDict):
    price: Decimal


class Discount(Offer, total=False):
    rate: float


class Priced(typing.Protocol):
    price: Decimal


class Box[T: Config, *Rest, **P]:
    item: T


def choose[T: (int, str), Money: Decimal, Other = bytes](first: T, weights: Vector) -> T:
    pass


@functools.cache
def cached(weights: Vector):
    pass


@contextlib.contextmanager
def managed(price: Decimal):
    yield


def attempt(function, *args, **kwargs):
    try:
        return function(*args, **kwargs)
    except NameError as exc:
        return repr(exc)


def describe(owner):
    return [
        attempt(typing.get_type_hints, owner),
        attempt(getattr, owner, "__annotations__", None),
        get_annotations(owner, format=Format.STRING),
        list(get_annotations(owner, format=Format.FORWARDREF)),
    ]


def run(text: str, price: Decimal = None) -> Node:
    pause()
    owners = [run, Config, Shadowed, Shadowed.convert, Node, Order, Point, Row, Sale, Box, choose, cached, managed]
    owners += [Offer, Discount, Priced]
    first, money, other = choose.__type_params__
    found = [
        {name: kind(text) for name, kind in Config.__annotations__.items()},
        *map(describe, owners),
        inspect.signature(Node),
        dataclasses.fields(Node)[1].type.evaluate(),
        (Node.__doc__, Order(price, []).parts, Point(1), sorted(Sale.__required_keys__)),
        (Discount.__required_keys__, Discount.__optional_keys__, Discount(price=1)),
        (Box.__type_params__, Box.__type_params__[0].__bound__, attempt(getattr, Price, "__value__")),
        (first, first.__constraints__, attempt(getattr, money, "__bound__"), other.__default__),
    ]
    return Node([1.0], Node([repr(one).replace("__mp_main__", "__main__") for one in found]))


if __name__ == "__main__":
    results = multiprocessing.Pool(2).map(run, ["7" for _ in ITEMS])
    print(all(result == results[0] for result in results), *results[0].next.weights, sep="\n")
