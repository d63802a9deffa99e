"""The list of private interfaces has the private names that the code for functions uses, and no others."""

import ast
import re
from pathlib import Path

import pytest

from swarm.apps.programs import private_interfaces
from swarm.apps.programs.private_interfaces import DEPENDENCIES, LIBRARIES, PYTHON

PROJECT = Path(__file__).parents[2]
LIST = Path(private_interfaces.__file__)
PACKAGES = ("apps/functions", "apps/programs", "content/serialization")
#: Those packages also use private methods of our own classes in these modules.
OWN_MODULES = ("client/open_jobs.py", "client/client.py", "client/local.py")
PRIVATE_NAME = re.compile(r"(?<!\w)_[A-Za-z]\w*")
DOTTED_NAME = re.compile(r"[\w.:]+")
#: These look private, but are documented, are our own, or are not names of Python.
NOT_PRIVATE = {
    *("_asdict", "_current_frames", "_exit", "_fields", "_getframe", "_member_type_", "_name_", "_replace", "_value_"),
    *("_ATTR", "_CONDOR_", "_GLOBAL", "_METHOD", "_cells", "_make", "_proxy"),
}
#: The source only compares the names of attributes with these, and needs none of them to exist.
FILTERS = {"_abc_", "_attrs_cached_hash", "_clear_cache", "_field", "_xp"}


def list_definitions(tree):
    """Return the names that a module defines, including the attributes that its classes assign."""
    names = set()
    for node in ast.walk(tree):
        match node:
            case ast.FunctionDef(name=name) | ast.AsyncFunctionDef(name=name) | ast.ClassDef(name=name):
                names.add(name)
            case ast.Name(id=name, ctx=ast.Store()) | ast.Attribute(ast.Name(id="self"), name, ast.Store()):
                names.add(name)
    return names


def iter_uses(tree):
    """Yield each attribute, import and name in a string, and whether it may belong to one of our base classes."""
    for node in ast.walk(tree):
        match node:
            case ast.Attribute(ast.Name(id="self") | ast.Call(ast.Name(id="super")), name):
                yield name, True
            case ast.Attribute(attr=name) | ast.Import(names=[ast.alias(name=name)]):
                yield name, False
            case ast.ImportFrom(module=module) if not module.startswith("swarm"):
                yield from ((f"{module}.{alias.name}", False) for alias in node.names)
            case ast.Constant(str(text)) if DOTTED_NAME.fullmatch(text) and "swarm" not in text:
                yield text, False


@pytest.mark.slow
def test_the_list_has_the_private_names_of_the_source_and_no_others():
    paths = [path for package in PACKAGES for path in (PROJECT / "swarm" / package).rglob("*.py") if path != LIST]
    trees = {path: ast.parse(path.read_text()) for path in paths}
    definitions = {path: list_definitions(tree) for path, tree in trees.items()}
    inherited = set().union(*definitions.values())
    shared = "".join((PROJECT / "swarm" / module).read_text() for module in OWN_MODULES)
    source = "".join(path.read_text() for path in paths)
    methods = set(re.findall(r"def (\w+)", source + shared))
    listed = set(PRIVATE_NAME.findall(LIST.read_text().partition("\ndef ")[0]))
    unlisted = {
        (str(path.relative_to(PROJECT)), name)
        for path, tree in trees.items()
        for text, is_inherited in iter_uses(tree)
        for name in PRIVATE_NAME.findall(text)
        if name not in (inherited if is_inherited else definitions[path])
        and not any(name in names for names in (listed, methods, NOT_PRIVATE, FILTERS))
    }
    assert not unlisted, "\n".join(map(str, sorted(unlisted)))
    leaves = {
        name.rpartition(".")[2] for names in (PYTHON | DEPENDENCIES | LIBRARIES).values() for name in names.split()
    }
    assert sorted(leaves - set(re.findall(r"\w+", source))) == []
