"""A layer copies the script's definitions, and names only the globals that the user may need to act on."""

import sys
from types import ModuleType

import pytest

from swarm.apps.programs.guest.layers import LayerReader
from swarm.apps.programs.pickles.layers import LayerPickler
from swarm.apps.programs.pickles.state import State


@pytest.fixture
def take_layer(tmp_path, monkeypatch):
    """Return a function that runs a script, and returns the layer for its function ``run``."""

    def take(source):
        script = tmp_path / "script.py"
        script.write_text(source)
        main = ModuleType("__main__")
        main.__file__ = str(script)
        main.take = lambda: layers.append(pickle_globals(main.run))
        monkeypatch.setitem(sys.modules, "__main__", main)
        layers = []
        exec(f"{source}\ntake()", vars(main))  # noqa: S102
        return layers[0]

    return take


def pickle_globals(function):
    pickler = LayerPickler(State())
    pickler.state.search.pickle_part(function)
    return pickler.take_layer()


def test_names_from_typing_are_not_listed_as_data(take_layer):
    layer = take_layer(
        "from typing import ClassVar\nText = 'own'\nDEBUG = False\nrun = lambda: (ClassVar, Text, DEBUG)"
    )
    assert layer.sent == ["DEBUG", "Text"]


@pytest.mark.skipif(sys.version_info < (3, 12), reason="it needs the type statement")
def test_an_alias_has_no_changes_to_lose(take_layer):
    layer = take_layer("type Tree[T] = T | list[Tree[T]]\nrows = (x for x in 'ab')\nrun = lambda: (Tree, rows)")
    assert layer.changeable == ["rows"]


@pytest.mark.skipif(sys.version_info < (3, 14), reason="it needs deferred annotations")
def test_an_attrs_class_with_a_forward_reference_is_copied(take_layer):
    source = """
import attrs
@attrs.define
class Order:
    item: Item | None = None
    parts: list[Item] = attrs.field(factory=list)
class Item: pass
def run(): return repr(Order()), str(attrs.fields(Order).item.type.evaluate())
"""
    layer = take_layer(source)
    assert layer.imported == []
    main = sys.modules["__main__"] = ModuleType("__main__")
    LayerReader(0).load_layer(layer.data)
    assert main.run() == ("Order(item=None, parts=[])", "__main__.Item | None")
