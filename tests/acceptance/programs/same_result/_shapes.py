import abc
import functools


class Shape(abc.ABC):  # noqa: B024
    pass


@functools.singledispatch
def describe(_value):
    return "unknown"
