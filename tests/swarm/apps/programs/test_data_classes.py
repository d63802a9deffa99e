import collections
import dataclasses
import functools
import importlib.metadata
import logging
import math
import os
import string
import tempfile
import types
import typing

import attrs
import pytest

from swarm.apps.programs.encoding.results import pack_result, unpack_result
from swarm.errors import MalformedInput, UnsupportedValue

HANDLERS = {"remove": os.remove}


def round_trip(value):
    """Send a value as if this module were a library."""
    return unpack_result(pack_result(value, (), may_pickle=False, dumps=None), (), may_pickle=False, loads=None)


class Span(typing.NamedTuple):
    start: int

    def describe(self):
        return string.capwords(f"from {self.start}")


@dataclasses.dataclass(frozen=True, slots=True, order=True)
class Circle:
    radius: float

    @property
    def area(self):
        return math.pi * self.radius**2

    def describe(self, template):
        return template.format(**dataclasses.asdict(self))


@attrs.define
class Label:
    text: str


@functools.total_ordering
class Score:
    def __init__(self, value):
        self.value = value

    def __hash__(self):
        return hash(self.value)

    def __eq__(self, other):
        return float(self) == float(other)

    def __lt__(self, other):
        return float(self) < float(other)

    def __float__(self):
        return float(self.value)

    def __repr__(self):
        return ",".join(f"{name}={value}" for name, value in self.__dict__.items())


@pytest.mark.parametrize("value", [Span(1), Circle(2.0), Label("a"), Score(3)], ids=lambda value: type(value).__name__)
def test_data_classes_of_libraries_arrive(value):
    copy = round_trip(value)
    assert (type(copy), copy) == (type(value), value)


def remove(path):
    os.remove(path)


class CallsFunction:
    def close(self):
        remove(self.path)


class CallsMethod:
    def unlink(self):
        return [path.unlink() for path in self]


class Dispatches:
    def get(self, name):
        return HANDLERS[name](self)


class Imports:
    def __str__(self):
        import this

        return this


class Formats(collections.namedtuple("Formats", "text")):
    def __str__(self):
        return self.text.format(self)


class Forwards(dict):
    def __getattr__(self, name):
        return self[name]


class HasAddress(dict):
    @property
    def __array_interface__(self):
        return dict(self)


class Inherits(CallsFunction):
    pass


@dataclasses.dataclass
class Loads:
    name: str

    def get(self):
        return importlib.import_module(self.name)


@dataclasses.dataclass
class CallsOwnMethod:
    path: str

    def clear(self):
        remove(self.path)

    @property
    def size(self):
        return self.clear()


def discard(path):
    os.remove(path)


@dataclasses.dataclass
class CallsHelper:
    path: str

    def close(self):
        discard(self.path)


@pytest.mark.parametrize(
    "kind",
    [
        CallsHelper,
        *(CallsFunction, CallsMethod, Dispatches, Imports, Formats, Forwards, HasAddress, Inherits, Loads),
        *(CallsOwnMethod, tempfile.TemporaryDirectory, importlib.metadata.EntryPoint, logging.FileHandler),
        *(typing.ForwardRef, functools.partial, types.GenericAlias, type, bool, map),
    ],
)
def test_class_that_could_act_on_its_attributes_is_rejected(kind):
    with pytest.raises(MalformedInput, match="unsupported type"):
        unpack_result(
            {"$objects": [["class", "==", kind.__module__, kind.__qualname__]]}, (), may_pickle=False, loads=None
        )


def test_worker_applies_the_same_rule():
    with pytest.raises(UnsupportedValue, match="CallsFunction"):
        round_trip(CallsFunction())
