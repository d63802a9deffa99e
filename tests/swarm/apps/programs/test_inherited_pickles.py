"""A worker's copy of a global has the order of its sets, and the identity of its NaNs and of libraries' constants."""

import configparser
import dataclasses
import math
import pickle
import random

import numpy as np
import pytest
from pygments import token

from swarm.apps.programs.encoding.results import pack_result, unpack_result
from swarm.apps.programs.guest.layers import LayerReader, set_global
from swarm.apps.programs.pickles.inherited import InheritedPickler
from swarm.content.serialization.codec import Codec, Encoding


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
    pickler = InheritedPickler({})
    data = pickler.dumps((set_global, (__name__, "loaded", value)))
    assert b"swarm.apps.programs.pickles" not in data  # stored tasks must not depend on these modules
    LayerReader(0).load_layer(data)
    return globals().pop("loaded")


def describe(value):
    return type(value).__name__, isinstance(value, set), repr(value), list(value)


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
        assert describe(new) == describe(old)
        assert isinstance(new, type(old))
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
    new = copy(sets)
    assert [(repr(one), one.label) for one in new[:2]] == [(repr(one), "odd") for one in sets[:2]]
    assert (type(new[2]), new[2], new[2].label) == (Labelled, {7, 15}, "odd")
    new[0].add("NEW")
    assert list(new[0]) == [*sets[0], "new"]


@pytest.mark.parametrize("kind", [set, Tags])
def test_removing_members_keeps_the_order_of_the_others(kind):
    for count in range(2, 40):
        old = kind(range(7, 8 * count, 8))
        new = copy(old)
        for one in (old, new):
            one.remove(15)
        assert list(new) == list(old)
        assert [new.pop() for _ in range(count - 1)] == [old.pop() for _ in range(count - 1)]
        assert describe(new) == describe(old)


def test_a_set_must_not_change_during_a_loop():
    new = copy({7, 15} | set([23, 31]))  # noqa: C405 -- the compiler would reorder a literal
    with pytest.raises(RuntimeError, match="changed size during iteration"):
        list(map(new.remove, new))


def test_the_literals_in_a_function_keep_their_order_without_a_replacement():
    generator = random.Random(1)
    for count in range(3, 15):
        members = ", ".join(repr(generator.choice([int, str])(generator.randrange(200))) for _ in range(count))
        function = eval(f"lambda: (list({{{members}}}), [one for one in {{{members}}}])", {})  # noqa: S307
        pickler = InheritedPickler({})
        data = pickler.dumps((set_global, ("", "", function)))
        assert pickle.loads(data)[1][2]() == function()  # noqa: S301


@pytest.mark.parametrize("may_pickle", [False, True])
@pytest.mark.parametrize("kind", [set, frozenset, Tags, FrozenTags])
def test_a_result_has_plain_sets(kind, may_pickle):
    new = copy(kind([7, 15]))
    assert list(new) == [15, 7]
    node = Node()
    node.others = copy(kind([7, 15, node]))
    for value in (new, [new, new, node]):
        packed = pack_result(value, [__name__], may_pickle=may_pickle, dumps=pickle.dumps)
        packed = Codec().decode_result(Codec().encode_result(packed, Encoding.JSON_IF_POSSIBLE).data)
        result = unpack_result(packed, [__name__], may_pickle=may_pickle, loads=pickle.loads)
        found = result if value is new else result[0]
        assert (type(found), found) == (kind, {7, 15})
    assert result[0] is result[1]
    assert type(result[2].others) is kind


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


@pytest.mark.parametrize("constant", [token.Error, dataclasses._HAS_DEFAULT_FACTORY])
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
