"""A worker's copy of a global has the order of its sets, and the identity of its NaNs and of libraries' constants."""

import configparser
import dataclasses
import math
import pickle
import random
import sys

import numpy as np
import pytest
from pygments import token

from swarm.dropin.pickles.inherited import InheritedPickler


class Node:
    def __hash__(self):
        return 7


class Tags(set):
    def add(self, member):
        super().add(member.lower())


class FrozenTags(frozenset):
    __slots__ = ("label",)


class Labelled(set):
    def __init__(self, label, members):
        super().__init__(members)
        self.label = label

    def __reduce__(self):
        return Labelled, (self.label, list(self))


def copy(value):
    data = InheritedPickler({}).dumps((len, value))
    assert b"swarm.dropin.pickles" not in data  # workers of earlier releases could not load that
    return pickle.loads(data)[1]  # noqa: S301


@pytest.mark.parametrize("convert", [int, float, str, lambda number: (-number,)], ids=["int", "float", "str", "tuple"])
def test_sets_keep_their_order_whatever_their_history(convert):
    generator = random.Random(1)
    sets = []
    for count in (*range(90), 3000):
        items = [convert(generator.randrange(5 * count)) for _ in range(count)]
        thinned = set(items)
        for item in items[: generator.randrange(count + 1)]:
            thinned.discard(item)
        sets += [set(items), frozenset(items), frozenset(set(items)), thinned, thinned | set(items[::3])]
        sets += [Tags(items), FrozenTags(items)]
    for old, new in zip(sets, copy(sets), strict=True):
        assert (type(new), list(new), list(new - {0})) == (type(old), list(old), list(old - {0}))
        assert all(member in new for member in old)
        assert hash(frozenset(new)) == hash(frozenset(old))


def test_a_string_in_a_subclass_keeps_its_identity():
    name = "APPEND".lower()  # an equal string is interned
    name, (member,) = copy((name, Tags([name])))
    assert member is name


def test_subclasses_keep_their_attributes_and_their_own_reductions():
    sets = [Tags([7, 15]), FrozenTags([7, 15]), Labelled("", [7, 15])]
    for one in sets:
        one.label = "odd"
    assert [(type(one), one, one.label) for one in copy(sets)] == [(type(one), {7, 15}, "odd") for one in sets]


@pytest.mark.parametrize("kind", [set, Tags])
def test_pop_continues_after_the_last_popped_member(kind):
    for count in range(2, 40):
        old = kind(range(count))
        old.update([old.pop()])
        new = copy(old)
        assert [new.pop() for _ in range(count)] == [old.pop() for _ in range(count)]


@pytest.mark.slow
@pytest.mark.parametrize(("before", "after"), [(20, 200), (200, 2)])
def test_a_set_may_be_resized_wherever_another_thread_could_run(before, after):
    def resize(_frame, _event, _argument):
        nonlocal remaining
        remaining -= 1
        if remaining == 0:
            members.clear()
            members.update(range(after))

    for moment in range(1, 300):
        members = set(range(1000))
        for number in range(before, 1000):
            members.remove(number)
        remaining = moment
        sys.setprofile(resize)
        try:
            new = copy(members)
        finally:
            sys.setprofile(None)
        assert new in (set(range(before)), set(range(after)))


@pytest.mark.parametrize("kind", [set, frozenset, Tags, FrozenTags])
def test_members_that_refer_to_their_set_share_its_copy(kind):
    nodes = kind(dict.fromkeys(Node() for _ in range(6)))
    for node in nodes:
        node.others = nodes
    new = copy(nodes)
    assert len(new) == 6
    assert all(node.others is new and node in new for node in new)


def test_nans_keep_their_identity_across_the_frames_of_a_pickle():
    own = float("nan")
    values = copy([np.nan, math.nan, own, float("nan"), 1.5] * 10_000)
    assert [values.count(one) for one in (np.nan, math.nan, *values[2:5])] == [10_000] * 5
    assert math.isnan(values[2])


@pytest.mark.parametrize("constant", [token.Error, token.Name.Function, dataclasses.MISSING, configparser._UNSET])
def test_a_constant_of_a_library_keeps_its_identity(constant):
    assert copy({"constants": [constant]})["constants"][0] is constant


@pytest.mark.parametrize("constant", [token.Error, dataclasses.MISSING])
@pytest.mark.parametrize("label", ["changed", ["changed"]])
def test_a_constant_that_the_program_has_changed_keeps_the_change(constant, label, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(constant, "label", label, raising=False)
        data = InheritedPickler({}).dumps((len, constant))
    assert pickle.loads(data)[1].label == label  # noqa: S301


def test_a_constant_keeps_its_identity_if_the_library_has_created_others_since():
    data = InheritedPickler({}).dumps((len, token.Name))
    assert token.Name.Unusual in token.Name.subtypes
    assert pickle.loads(data)[1] is token.Name  # noqa: S301
