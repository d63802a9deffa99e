"""A result may come from a module that a call imports lazily, but cannot make the program import any other."""

import importlib
import pickle
import sys

import pytest

from harness.package_index import write_files
from swarm.apps.programs.encoding.results import pack_result, unpack_result
from swarm.apps.programs.pickles.state import State
from swarm.content.dropin_format import OBJECTS
from swarm.errors import MalformedInput

pytestmark = pytest.mark.skipif(sys.version_info < (3, 15), reason="it needs lazy imports")

SHAPES = """
import dataclasses, enum, os
MISSING = sentinel("MISSING")
Color = enum.Enum("Color", "RED")
class Invalid(Exception): pass
@dataclasses.dataclass
class Point:
    x: int
    def save(self): os.mkdir(self.x)  # only the program's own classes may have such a method
"""


def unload():
    for name in list(sys.modules):
        if name.startswith("lazy_"):
            del sys.modules[name]


@pytest.fixture(autouse=True)
def modules(tmp_path, monkeypatch):
    files = dict.fromkeys(["lazy_plane/shapes.py", "lazy_plane/other.py", "lazy_unused.py"], SHAPES)
    write_files(tmp_path, files | {"lazy_plane/__init__.py": ""})
    monkeypatch.syspath_prepend(tmp_path)
    yield
    unload()


def search_call(directory, statement, expression):
    """Return a function with a lazy import, and the search for what it uses."""
    source = f"lazy import lazy_unused\n{statement}\ndef run(): return {expression}"
    write_files(directory, {"lazy_program.py": source})
    function = importlib.import_module("lazy_program").run
    state = State()
    state.search.pickle_part(function)
    state.digest_globals()
    return function, state.search


def unpack(packed, search):
    return unpack_result(
        packed, search.own_modules, may_pickle=False, loads=pickle.loads, lazy_imports=search.lazy_imports
    )


@pytest.mark.parametrize(
    ("statement", "expression"),
    [
        ("lazy import lazy_plane.shapes", "lazy_plane.shapes.MISSING"),
        ("lazy import lazy_plane.shapes as shapes", "shapes.Color.RED"),
        ("lazy from lazy_plane import shapes", "shapes.Invalid('no')"),
        ("lazy from lazy_plane.shapes import Point", "Point(1)"),
    ],
)
def test_a_result_loads_the_lazy_import_of_its_class(tmp_path, statement, expression):
    function, search = search_call(tmp_path, statement, expression)
    assert "lazy_plane" not in sys.modules
    value = function()
    packed = pack_result(value, search.own_modules, may_pickle=False, dumps=pickle.dumps)
    unload()
    assert repr(unpack(packed, search)) == repr(value)


@pytest.mark.parametrize("module", ["lazy_unused", "lazy_plane.other"])
def test_a_result_cannot_load_another_module(tmp_path, module):
    _, search = search_call(tmp_path, "lazy from lazy_plane import shapes", "shapes")
    for step in (["class", "==", module, "Point"], ["convert", "====", "builtins", "sentinel", module, "MISSING"]):
        with pytest.raises(MalformedInput):
            unpack({OBJECTS: [step]}, search)
    assert module not in sys.modules
