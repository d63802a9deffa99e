"""The settings that a call leaves in its process: those of libraries, of warnings and of logging.

They are found as those of the program are. Their values are not known, so only the sites that certainly set one count.
"""

from __future__ import annotations

import ast
import itertools
import re
import sys
from collections.abc import Iterator
from types import FunctionType
from typing import Any, Final, NamedTuple

from swarm.dropin.pickles.effects import Effects
from swarm.dropin.pickles.library_sites import SETTER, Site, Variable, find_sites
from swarm.dropin.pickles.own_modules import is_own
from swarm.dropin.pickles.uses import LITERAL, Action, Use, get_namespace, list_definitions, list_file_uses

__all__: list[str] = []

#: The settings that have no sites, because the program's own are read directly.
_OPTIONS: Final = re.compile(
    r"numpy\.(set_printoptions|seterr)$|pandas\.(options\.|set_option$)|sklearn\.set_config$|mpmath\.mp\.(dps|prec)$"
    r"|decimal\.[gs]etcontext$|logging\.(basicConfig|disable)$|warnings\.(simplefilter|filterwarnings)$"
)
#: These change results only with one of the following actions.
_REPORTING: Final = ("numpy.seterr", "warnings.filterwarnings", "warnings.simplefilter")
_RAISING: Final = ("error", "raise")
_DESCRIPTIONS: Final = {"decimal": "the context of decimal", "logging": "a log level", "warnings": "a warning filter"}


class Setting(NamedTuple):
    """A statement that sets something.

    Attributes:
        words: Its keywords and texts, which tell the options of one library apart.
        is_needed: The call exists for its sake, or has computed its value. Otherwise, the call sets it for itself.
        is_constant: Every call sets it to the same value, whatever its arguments are.
    """

    target: Variable
    action: Action
    words: frozenset[str]
    is_needed: bool
    is_constant: bool = False

    @property
    def package(self) -> str:
        return self.target.module.partition(".")[0].lstrip("_")

    def replaces(self, other: Setting) -> bool:
        if (self.target, self.action) != (other.target, other.action):
            return False
        return self.words >= other.words if other.words else not self.words

    def __str__(self) -> str:
        name = f"the value for {self.target}()" if self.action is Action.CALL else str(self.target)
        return _DESCRIPTIONS.get(self.package, name)


def list_settings(function: Any, effects: Effects) -> Iterator[Setting]:
    """Yield what a function may set, also through the program's functions that it names."""
    module = getattr(function, "__module__", None)
    if isinstance(module, str) and not is_own(module):  # as with pool.apply(np.set_printoptions, [3])
        path = (module, function.__name__)
        use = Use(path, Action.CALL, 0, "", is_imported=True, argument_count=1, is_statement=True)
        yield from (Setting(target, use.action, frozenset(), True) for _, target in _list_targets(module, [use]))
    is_set_up = type(function) is FunctionType and _only_sets_up(function)
    constant = set(_list_constant_lines(function))
    for one in effects.functions:
        for definition in list_definitions(one.__code__):
            yield from _list_statements(one, definition, constant, is_set_up=is_set_up)


def _list_constant_lines(function: Any) -> Iterator[tuple[FunctionType, int]]:
    """Yield the lines without local names that precede a function's first block, and those of the helpers there."""
    if type(function) is not FunctionType or not is_own(function.__globals__.get("__name__", "")):
        return
    local = {*function.__code__.co_varnames, *function.__code__.co_cellvars, *function.__code__.co_freevars}
    for definition in list_definitions(function.__code__):
        body = definition.body if isinstance(definition.body, list) else []
        for statement in itertools.takewhile(
            lambda one: not (hasattr(one, "body") or isinstance(one, ast.Match)), body
        ):
            if local.isdisjoint(one.id for one in ast.walk(statement) if isinstance(one, ast.Name)):
                yield function, statement.lineno
            match statement:
                case ast.Expr(ast.Call(ast.Name(name))):
                    yield from _list_constant_lines(function.__globals__.get(name))


def _list_statements(
    function: FunctionType, definition: Any, constant: set[tuple[FunctionType, int]], *, is_set_up: bool
) -> Iterator[Setting]:
    code = function.__code__
    local = {*code.co_varnames, *code.co_cellvars, *code.co_freevars}
    uses = [use for use in list_file_uses(code.co_filename) if definition.lineno <= use.line <= definition.end_lineno]
    for use, target in _list_targets(function.__globals__["__name__"], uses):
        is_computed = not local.isdisjoint(use.sources)
        words = _list_words(definition, use.line)
        setting = Setting(target, use.action, words, is_computed or is_set_up, (function, use.line) in constant)
        is_quiet = str(target) in _REPORTING and not is_computed and setting.words.isdisjoint(_RAISING)
        if not (is_quiet or (setting.package == "warnings" and "catch_warnings" in code.co_names)):
            yield setting


def _list_targets(module: str, uses: list[Use]) -> Iterator[tuple[Use, Variable]]:
    """Yield those of some uses that set something, each with what it names."""
    # A context manager is restored, and so usually is an old value that has been kept.
    uses = [use for use in uses if use.action is not Action.CALL or use.is_statement or use.path[-1] == "getcontext"]
    for use in uses:
        if target := _find_option(use, Variable(*use.locate(get_namespace(module)))):
            yield use, target
    for site in find_sites(((module, use) for use in uses), lambda _: True):
        if site.variables or (site.is_setter and not _has_own_object(site)):
            yield site.use, site.target if site.use.action is Action.CALL else site.variables[0]


def _find_option(use: Use, target: Variable) -> Variable | None:
    """Return what a use sets, if that has no site. Those of a library that only calls import have none either."""
    if use.path[-1] == "setLevel":
        return Variable("logging", ("Logger", "setLevel"))
    is_unloaded = use.is_imported and target.module not in sys.modules
    if _OPTIONS.match(str(target)) or (is_unloaded and (use.action is not Action.CALL or SETTER.match(use.path[-1]))):
        return target
    return None


def _has_own_object(site: Site) -> bool:
    """Return whether a setter works on its first argument, as ``set_node_attributes(graph, values)`` does."""
    arguments = site.use.arguments
    return (
        len(arguments) > 1
        and arguments[0].key == 0
        and not arguments[0].sources <= {LITERAL, *get_namespace(site.module)}
    )


def _list_words(definition: ast.AST, line: int) -> frozenset[str]:
    statements = [one for one in ast.walk(definition) if isinstance(one, ast.stmt) and one.lineno == line]
    nodes = [node for statement in statements for node in ast.walk(statement)]
    keywords = {one.arg for one in nodes if isinstance(one, ast.keyword) and one.arg}
    return frozenset(
        keywords | {one.value for one in nodes if isinstance(one, ast.Constant) and type(one.value) is str}
    )


def _only_sets_up(function: FunctionType) -> bool:
    """Return whether a function neither uses an argument nor returns a value."""
    code = function.__code__
    parameters = code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]
    for node in (node for definition in list_definitions(code) for node in ast.walk(definition)):
        if (isinstance(node, ast.Return) and node.value) or (isinstance(node, ast.Name) and node.id in parameters):
            return False
    return True
