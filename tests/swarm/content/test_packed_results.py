import functools
from types import SimpleNamespace

import pytest

from harness.result_samples import pack
from swarm.content.packed_results import convert_packed

CYCLE = []
CYCLE.append(CYCLE)
DOUBLED = functools.reduce(lambda inner, _: [inner, inner], range(30), [])


def test_shared_objects_are_shown_by_their_attributes():
    shared = SimpleNamespace(x=[1])
    assert convert_packed(pack({"a": shared, "b": (shared, 2)}), 9) == {"a": {"x": [1]}, "b": [{"x": [1]}, 2]}


@pytest.mark.parametrize(
    "packed", [{"$pickle": {"$bytes": "aGk="}}, pack(CYCLE), pack(DOUBLED), {"$objects": [None, ["value", "@", 7]]}]
)
def test_other_results_are_shown_by_their_size(packed):
    assert convert_packed(packed, 9) == {tag: {"size_bytes": 9} for tag in packed}
