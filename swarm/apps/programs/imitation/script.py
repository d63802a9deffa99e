"""What a new interpreter gets by importing the main module, as after ``spawn``."""

from __future__ import annotations

import ast
import functools
import re
import sys
from pathlib import Path
from typing import Final

from swarm.apps.programs.encoding.pickling import MAIN
from swarm.apps.programs.imitation.uses import list_changed_names
from swarm.apps.programs.pickles.globals import Script
from swarm.apps.programs.pickles.search import list_bound

#: Any condition with these may keep a child from running its block, also one that ``is_main_guard`` does not know.
_GUARD: Final = re.compile("__name__|MainProcess|parent_process")


@functools.cache
def read_script() -> Script:
    main = sys.modules[MAIN]
    if getattr(main.__spec__, "name", "").endswith("__main__"):  # multiprocessing does not import such a module
        return Script()
    try:
        source = Path(main.__file__ or "").read_bytes()
        statements = ast.parse(source).body
    except (AttributeError, OSError, SyntaxError, ValueError):  # it has no file
        return Script()
    guards = [one for one in statements if isinstance(one, ast.If) and _GUARD.search(ast.unparse(one.test))]
    names = _list_bound([one for one in statements if one not in guards])
    changes = {"": (names & _list_bound([*guards])).union(*map(list_changed_names, guards))}
    for statement in statements:
        if isinstance(statement, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
            changes[statement.name] = frozenset(list_changed_names(statement))
    lines = [range(one.lineno, (one.end_lineno or 0) + 1) for one in guards]
    return Script(source, lines, names, changes)


def _list_bound(statements: list[ast.stmt]) -> frozenset[str]:
    return frozenset(list_bound(compile(ast.Module(statements, []), "", "exec", dont_inherit=True)))
