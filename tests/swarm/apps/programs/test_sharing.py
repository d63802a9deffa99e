"""The digest of the objects that globals share."""

import pytest

from swarm.apps.programs.pickles.sharing import Sharing
from swarm.apps.programs.pickles.snapshot import Global, Snapshot

PRELUDE = """
import collections, copy, functools, numpy, random, types
class Box:
    def __init__(self, value):
        self.value = value
class Slot:
    __slots__ = ("value",)
    __init__ = Box.__init__
class Cached(Box):
    def __getstate__(self):
        self.is_pickled = True
        return {"value": self.value}
"""


@pytest.fixture(scope="module")
def digest():
    snapshot = Snapshot(is_main_pickled=False)  # it copies the globals of all test modules, which is slow

    def digest(source):
        namespace = {"__name__": "__main__"}
        exec(PRELUDE + source, namespace)  # noqa: S102
        sharing = Sharing(snapshot)
        sharing.update({Global("__main__", name): namespace[name] for name in "AB"}, None)
        assert not hasattr(namespace["B"], "is_pickled")
        return sharing.digest

    yield digest
    snapshot.release()


@pytest.mark.slow
@pytest.mark.parametrize("value", ["[1]", "([1],)", "Box(1)", "random.Random(1)", "numpy.ones(2)"])
@pytest.mark.parametrize(
    "holder",
    [
        "%s",
        "{'rows': [(%s, 1)]}",
        "Box(%s)",
        "Slot(%s)",
        "Cached(%s)",
        "dict(rows=%s).get",
        "collections.Counter(rows=%s)",
        "numpy.array([{'rows': %s}])",
        "collections.deque([%s])",
        "types.SimpleNamespace(rows=%s)",
        "functools.partial(len, %s)",
        "lambda rows=%s: rows",
        "(lambda rows: lambda: rows)(%s)",
        "type('Settings', (), {'rows': %s})",
    ],
)
def test_a_shared_object_differs_from_a_copy(digest, value, holder):
    source = f"A = [{value}]; B = {holder}"
    assert digest(source % "A[0]") == digest(source % "A[0]") != b""
    assert digest(source % "copy.deepcopy(A[0])") == b""


def test_it_matters_which_of_some_equal_objects_is_shared(digest):
    assert digest("A = [[], []]; B = A[0]") != digest("A = [[], []]; B = A[1]")


@pytest.mark.parametrize("statement", ["other = A.value", "vars(A)"])
def test_the_rest_of_the_program_makes_no_difference(digest, statement):
    source = "A = Box([[]]); A.parent = A; B = [A.value[0]]\n"
    assert digest(source) == digest(source + statement)


def test_other_loggers_make_no_difference(digest):
    source = "import logging; A = [logging.getLogger(), [[[[[[]]]]]]]; B = A[1][0][0][0][0][0]\n"
    assert digest(source) == digest(source + "logging.getLogger(__name__ + '.sharing')") != b""


def test_a_view_of_an_array_differs_from_a_copy(digest):
    assert digest("A = numpy.ones(4); B = A[:2]") != digest("A = numpy.ones(4); B = A[:2].copy()")


def test_constants_do_not_count(digest):
    assert digest("A = ['text', (1, (2,)), len, Box, Box.__init__, numpy, None]; B = list(A)") == b""
