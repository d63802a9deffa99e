"""The search for the libraries' variables that the program may have changed.

These are the variables that its source assigns to, and those that the setters which it calls assign to. Libraries
change many others by themselves, such as their caches, and a worker's copy of the library does that too.
"""

from __future__ import annotations

import functools
import inspect
import re
import sys
from collections.abc import Iterator, Mapping
from types import FunctionType, MethodType
from typing import Any, Final, NamedTuple

from swarm.dropin.encoding.pickling import MAIN
from swarm.dropin.pickles.effects import list_functions
from swarm.dropin.pickles.library_values import Address
from swarm.dropin.pickles.state import is_own
from swarm.dropin.pickles.uses import COMMAND, Action, Use, get_namespace, list_file_uses, list_function_uses

__all__: list[str] = []

#: These describe a process or a machine, or else ``settings`` and ``library_options`` send them.
_EXCLUDED: Final = re.compile(
    r"(_?(asyncio|atexit|builtins|concurrent|decimal|faulthandler|gc|importlib|IPython|joblib|logging|multiprocessing"
    r"|os|posix|pytest|random|resource|signal|site|swarm|sys|tempfile|threading|tqdm|warnings)|mpmath\.mp"
    r"|numpy\.(random|set_printoptions|seterr)|pandas\.(options|set_option)|sklearn\.set_config)\b"
)
#: A function with such a name is called only in order to change a setting.
_SETTER: Final = re.compile(r"(?i:set(?!up|diff|default$)|enable|disable)|use(_|$)")
_POSSIBLE_SETTER: Final = re.compile(r"(?i)^(register|rc$)|config|context|option|limit")
#: The number of functions through which a setter is followed.
_MAX_DEPTH: Final = 4


class Variable(NamedTuple):
    """A library's variable.

    Attributes:
        setter: The function that sets it, if the path leads to a function that returns it.
        may_grow: New items of a dictionary count. They could otherwise be those of a cache.
    """

    module: str
    path: tuple[str, ...]
    setter: str | None = None
    may_grow: bool = True

    @property
    def address(self) -> Address:
        return self.module, self.path, self.setter is not None

    def __str__(self) -> str:
        return f"{self.module}.{self.setter}()" if self.setter else ".".join((self.module, *self.path))


class Site(NamedTuple):
    """A statement of the program that may change a library.

    Attributes:
        module: The program's module that has it.
        target: The library's module and the attributes that it names.
        is_setter: It certainly has an effect, even if no variable shows that.
    """

    module: str
    use: Use
    target: Variable
    variables: tuple[Variable, ...]
    is_setter: bool


def list_sites(modules: set[str]) -> Iterator[Site]:
    """Yield the sites in the main module, and in some others of the program."""
    for module in (MAIN, *sorted(modules)):
        for use in _list_candidates(module):
            library, path = use.locate(get_namespace(module))
            target = Variable(library, path)
            if not path or not _is_library(target):
                continue
            if use.action is not Action.CALL:
                yield Site(module, use, target, (_normalize(target),), is_setter=False)
            elif not _EXCLUDED.match(str(getattr(function := _resolve(target), "__module__", None))):
                variables = _list_set_variables(function) or _find_getter(target, use)
                is_setter = use.argument_count is not None and _SETTER.match(path[-1]) is not None
                yield Site(module, use, target, variables, is_setter)


def list_module_uses(module: str) -> Iterator[Use]:
    namespace = get_namespace(module)
    files = [namespace.get("__file__") or COMMAND]
    if module == MAIN and "get_ipython" in namespace and (shell := namespace["get_ipython"]()):
        files = list(getattr(shell.compile, "_filename_map", ()))
    for file in files:
        yield from list_file_uses(file)


def _list_candidates(module: str) -> Iterator[Use]:
    for use in list_module_uses(module) if "__name__" in get_namespace(module) else ():
        if use.action is Action.CALL:
            if _SETTER.match(use.path[-1]) or _POSSIBLE_SETTER.search(use.path[-1]):
                yield use
        elif use.action is not Action.READ and len(use.path) > 1:
            yield use


def _is_library(variable: Variable) -> bool:
    return variable.module in sys.modules and not is_own(variable.module) and not _EXCLUDED.match(str(variable))


def _resolve(variable: Variable) -> object:
    """Return a variable's value, or None. A property is not evaluated."""
    value = get_namespace(variable.module).get(variable.path[0])
    for name in variable.path[1:]:
        value = inspect.getattr_static(value, name, None)
    return value.__func__ if type(value) in (classmethod, staticmethod, MethodType) else value  # type: ignore[union-attr]


def _normalize(variable: Variable) -> Variable:
    """Name an object after the module of its class if that has it too, as with ``pyplot.rcParams``."""
    value = get_namespace(variable.module).get(variable.path[0])
    home = type(value).__module__
    if issubclass(type(value), dict) and get_namespace(home).get(variable.path[0]) is value:
        return variable._replace(module=home)
    return variable


def _list_set_variables(setter: object) -> tuple[Variable, ...]:
    return tuple(variable for function in list_functions(setter) for variable in _follow(function))


@functools.lru_cache(maxsize=256)
def _follow(setter: FunctionType) -> list[Variable]:
    """Return the variables that a function assigns to, and the dictionaries that its own callees change."""
    variables = []
    visited = {setter}
    pending = [(setter, 0)]
    for function, depth in pending:
        for variable, action in _list_library_uses(function, function.__globals__):
            value = _resolve(variable)
            if action is Action.CALL and depth < _MAX_DEPTH and type(value) is FunctionType:
                new = [one for one in list_functions(value) if one not in visited]
                visited.update(new)
                pending += ((one, depth + 1) for one in new)
            elif action is Action.CHANGE and issubclass(type(value), dict):
                variables.append(_normalize(variable)._replace(may_grow=not depth))
            elif action in (Action.ASSIGN, Action.CHANGE) and not depth:
                variables.append(variable)
    return variables


def _list_library_uses(function: FunctionType, namespace: Mapping[str, Any]) -> Iterator[tuple[Variable, Action]]:
    for use in list_function_uses(function.__code__) if "__name__" in namespace else ():
        variable = Variable(*use.locate(namespace))
        if variable.path and _is_library(variable) and "cache" not in variable.path[-1].lower():
            yield variable, use.action


def _find_getter(setter: Variable, use: Use) -> tuple[Variable, ...]:
    """Return the function that reads what a setter with one argument has set."""
    name = setter.path[-1]
    getter = re.sub("^Set", "Get", re.sub("^set", "get", name))
    if str(setter) == "csv.field_size_limit":  # without an argument, it only returns the limit
        return (Variable(setter.module, setter.path, name),)
    if use.argument_count == 1 and len(setter.path) == 1 and getter != name and getter in get_namespace(setter.module):
        return (Variable(setter.module, (getter,), name),)
    return ()
