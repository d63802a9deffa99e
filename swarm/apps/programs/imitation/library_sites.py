"""The search for the libraries' variables that the program may have changed.

These are the variables that its source assigns to, those in which a library stores the arguments of its calls, and
those that a function with the name of a setter assigns to. Libraries change many others by themselves, such as their
caches, and a worker's copy of the library does that too.
"""

from __future__ import annotations

import abc
import functools
import re
import sys
from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from types import BuiltinFunctionType, FunctionType, MethodType
from typing import Any, Final, NamedTuple

from swarm.apps.programs.encoding.pickling import MAIN, is_definition
from swarm.apps.programs.imitation.effects import list_functions
from swarm.apps.programs.imitation.library_values import Address
from swarm.apps.programs.imitation.stores import list_stores, resolve
from swarm.apps.programs.imitation.uses import COMMAND, Action, Use, get_namespace, list_file_uses, list_function_uses
from swarm.apps.programs.pickles.own_modules import is_own
from swarm.content.scalars import SCALAR_TYPES

#: The setters of the options that ``library_options`` sends.
OPTIONS: Final = re.compile(
    r"mpmath\.mp\.(dps|prec)|numpy\.(set_printoptions|seterr|seterrcall)"
    r"|pandas\.(options|set_option)|sklearn\.set_config"
)
#: These describe a process or a machine, or else ``settings`` and ``library_options`` send them.
_EXCLUDED: Final = re.compile(
    r"(_?(asyncio|atexit|builtins|concurrent|decimal|faulthandler|gc|importlib|IPython|joblib|logging|multiprocessing"
    r"|os|posix|pytest|random|resource|signal|site|swarm|sys|tempfile|threading|tqdm|typing|warnings)"
    r"|time\.(altzone|daylight|timezone|tzname)"
    rf"|numpy\.random|{OPTIONS.pattern})\b"
)
#: A function with such a name is called only in order to change a setting.
SETTER: Final = re.compile(r"(?i:set(?!p$|up|diff|default$)|enable|disable)|use(_|$)")
_POSSIBLE_SETTER: Final = re.compile(r"(?i)^rc$|config|context|option|limit")
#: The number of functions through which a setter is followed.
_MAX_DEPTH: Final = 4


class Variable(NamedTuple):
    """A library's variable.

    Attributes:
        setter: The function that sets it, if the path leads to a function that returns it.
        may_grow: New items of a dictionary count. They could otherwise be those of a cache.
        is_named: The source shows the statement that sets it. Otherwise, only its value has been found to differ.
    """

    module: str
    path: tuple[str, ...]
    setter: str | None = None
    may_grow: bool = True
    is_named: bool = True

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
        is_registration: It gives the library something that calls may look up.
        sources: The library's names for the values that it stores, such as ``password``.
    """

    module: str
    use: Use
    target: Variable
    variables: tuple[Variable, ...]
    is_setter: bool = False
    is_registration: bool = False
    sources: frozenset[str] = frozenset()

    def list_replaced(self, called: Container[str]) -> list[Variable]:
        """Return the variables that it replaces, unless calls repeat it. ``called`` has the names that they use."""
        if self.use.function and self.target.path[-1] in called:
            return []
        return [one for one in self.variables if one.setter or self.use.action is Action.ASSIGN]

    def passes_own_code(self) -> bool:
        """Return whether it decorates one of the program's definitions, or has one as an argument."""
        namespace = get_namespace(self.module)
        values = (resolve(one.use.locate(namespace)) for one in self.use.arguments if one.use is not None)
        return self.use.is_decorator or any(is_definition(one) and is_own(str(one.__module__)) for one in values)


def list_sites(modules: set[str], is_used: Callable[[str], bool]) -> Iterator[Site]:
    """Yield the sites in the main module, and in some others of the program.

    ``is_used`` gets a library's module. Reading source is slow, so most calls are followed only into those it accepts.
    """
    loaded = [module for module in (MAIN, *sorted(modules)) if "__name__" in get_namespace(module)]
    return find_sites(((module, use) for module in loaded for use in list_module_uses(module)), is_used)


def find_sites(uses: Iterable[tuple[str, Use]], is_used: Callable[[str], bool]) -> Iterator[Site]:
    """Yield the sites among some uses, each of which follows its module. See ``list_sites``."""
    changes = []
    for module, use in uses:
        target = Variable(*use.locate(get_namespace(module)))
        if not target.path or (use.action is Action.ASSIGN and len(use.path) == 1):
            continue
        if use.action is Action.CALL:
            yield from _list_call_sites(Site(module, use, target, ()), is_used)
        elif is_library(target):
            yield Site(module, use, target, (_normalize(target),))
        elif is_own(target.module):
            changes.append(Site(module, use, target, ()))
    yield from _list_shared(changes)


def list_module_uses(module: str) -> Iterator[Use]:
    for file in list_source_files(module):
        yield from list_file_uses(file)


def list_source_files(module: str) -> list[str]:
    """Return the file of one of the program's modules, or the cells of a notebook."""
    namespace = get_namespace(module)
    if module == MAIN and "get_ipython" in namespace and (shell := namespace["get_ipython"]()):
        return list(getattr(shell.compile, "_filename_map", ()))
    return [namespace.get("__file__") or COMMAND]


def _list_call_sites(site: Site, is_used: Callable[[str], bool]) -> Iterator[Site]:
    use = site.use
    target = site.target
    name = target.path[-1]
    if not (is_library(target) and (_has_setter_name(name) or (use.is_statement and is_used(target.module)))):
        return
    function = _resolve(target)
    is_repeated = function is abc.ABCMeta.register and site.passes_own_code()  # ``Definitions`` does that
    is_repeated |= name == "setLevel"  # the levels of all loggers are sent, also of one that a call has returned
    if is_repeated or _EXCLUDED.match(str(getattr(function, "__module__", None))):
        return
    if is_used(target.module):
        site = _add_stores(site)
    variables = site.variables
    is_registration = name.startswith("register") and bool(use.arguments)
    if is_registration or _has_setter_name(name):
        variables += _list_set_variables(function) or _find_getter(target, use)
    if is_registration:
        variables += _list_registries(function)
    is_setter = use.argument_count is not None and SETTER.match(name) is not None
    yield site._replace(variables=variables, is_setter=is_setter, is_registration=is_registration)


def _has_setter_name(name: str) -> bool:
    return bool(SETTER.match(name) or _POSSIBLE_SETTER.search(name))


def _add_stores(site: Site) -> Site:
    """Return a call's site with the variables in which it stores its arguments."""
    stores = list_stores(site.use, get_namespace(site.module))
    kept = [store for store in stores if store.has_argument and is_library(Variable(*store.address))]
    variables = tuple(_normalize(Variable(*store.address)) for store in kept)
    return site._replace(variables=variables, sources=frozenset(name for store in kept for name in store.sources))


def _list_registries(function: object) -> tuple[Variable, ...]:
    """Return the dictionaries in the module of a compiled function, whose source cannot be read."""
    module = function.__module__ if type(function) is BuiltinFunctionType else ""
    names = [name for name, value in get_namespace(module).items() if type(value) is dict and "__" not in name]
    return tuple(Variable(module, (name,)) for name in names)


def _list_shared(sites: list[Site]) -> Iterator[Site]:
    """Yield those changes of the program's globals whose object is also a global of a library."""
    values = [get_namespace(site.target.module).get(site.target.path[0]) for site in sites]
    holders: dict[int, list[Variable]] = {id(one): [] for one in values if not _is_unshared(one)}
    for module in list(sys.modules) if holders else ():
        for name, value in dict(get_namespace(module)).items():
            if id(value) in holders and not is_own(module) and module != "__mp_main__":
                holders[id(value)].append(Variable(module, (name,)))
    for site, value in zip(sites, values, strict=True):
        found = holders.get(id(value))
        if found and all(map(is_library, found)):
            first = min(found, key=lambda one: len(one.module))
            target = first._replace(path=(*first.path, *site.target.path[1:]))
            if is_library(target):
                yield site._replace(target=target, variables=(_normalize(target),))


def _is_unshared(value: object) -> bool:
    """Return whether a value cannot be changed, or else belongs to the program wherever it is held."""
    kind = value if is_definition(value) else type(value)
    return type(value) in (*SCALAR_TYPES, bytes, tuple) or is_own(str(getattr(kind, "__module__", None)))


def is_library(variable: Variable) -> bool:
    return variable.module in sys.modules and not is_own(variable.module) and not _EXCLUDED.match(str(variable))


def _resolve(variable: Variable) -> object:
    """Return a variable's value, or None. A property is not evaluated."""
    value = resolve((variable.module, variable.path))
    return value.__func__ if type(value) in (classmethod, staticmethod, MethodType) else value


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
        if variable.path and is_library(variable) and "cache" not in variable.path[-1].lower():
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
