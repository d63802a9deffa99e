"""The program's modules as it has imported them. Their files may be edited while it runs."""

from __future__ import annotations

import ast
import os
import sys
from collections.abc import Iterable, Iterator, Mapping
from importlib.machinery import SourceFileLoader
from pathlib import Path
from types import CodeType, FunctionType
from typing import Final

import attrs

from swarm.apps.functions.code.packing import Project
from swarm.apps.functions.source import walk_code
from swarm.apps.programs.encoding.pickling import is_definition
from swarm.apps.programs.imitation.effects import list_functions
from swarm.apps.programs.imitation.uses import get_namespace
from swarm.apps.programs.resuming.runs import STARTED_NS

#: The spec of each loaded module whose file has been read, and its content. Reloading a module gives it another spec.
_imported: Final[dict[Path, tuple[object, bytes]]] = {}


def restore_imported(project: Project) -> Project:
    """Return a copy in which each loaded module has the content with which it was first sent."""
    contents = dict(project.contents)
    for path, namespace in _list_loaded(project):
        file = project.files[path]
        spec, earlier = _imported.get(file, (None, b""))
        # IPython's autoreload may replace only the edited functions, and keep the spec.
        if spec is not namespace["__spec__"] or (earlier != contents[path] and not _has_code(earlier, namespace)):
            _imported[file] = namespace["__spec__"], contents[path]
        contents[path] = _imported[file][1]
    return attrs.evolve(project, contents=contents)


def find_edited(project: Project) -> Path | None:
    """Return a module that would be sent with other functions than those that the program has imported."""
    for path, namespace in _list_loaded(project):
        file = project.files[path]
        is_touched = not file.exists() or file.stat().st_ctime_ns > STARTED_NS
        if is_touched and not _has_code(project.contents[path], namespace):
            return file
    return None


def _list_loaded(project: Project) -> Iterator[tuple[Path, Mapping[str, object]]]:
    paths = {str(file): path for path, file in project.files.items()}
    for name in sorted(project.modules & sys.modules.keys()):
        namespace = dict(get_namespace(name))
        spec = namespace.get("__spec__")
        if spec is not None and type(spec.loader) is SourceFileLoader and os.path.abspath(spec.origin) in paths:
            yield paths[os.path.abspath(spec.origin)], namespace


def _list_defined(values: Iterable[object]) -> Iterator[FunctionType]:
    for value in filter(is_definition, values):
        yield from list_functions(value)


def _has_code(source: bytes, namespace: Mapping[str, object]) -> bool:
    """Return whether some source defines the functions that a loaded module has."""
    file = str(namespace["__file__"])
    expected = {one.__code__ for one in _list_defined(namespace.values()) if one.__code__.co_filename == file}
    try:
        whole = ast.parse(source, file)
        # autoreload compiles a function without its module's imports, and then math.sqrt(x) has other instructions.
        definitions = ast.Module([one for one in whole.body if isinstance(one, ast.FunctionDef | ast.ClassDef)], [])
        modules = [compile(tree, file, "exec", dont_inherit=True) for tree in (whole, definitions)]
    except (SyntaxError, ValueError):
        return False
    return {*map(_describe, expected)} <= {_describe(code) for module in modules for code in walk_code(module)}


def _describe(code: CodeType) -> tuple[object, ...]:
    """Return what a function does. A decorator may have replaced its code with a renamed copy, and 2 equals 2.0."""
    return code.co_code, code.co_names, code.co_consts, tuple(map(type, code.co_consts))
