"""The comparison of a pool's own processes with those of workers. ``docs/reference/forks.md`` has the rules."""

from __future__ import annotations

import contextlib
import operator
import pkgutil
import signal
import sys
from collections.abc import Iterator
from types import BuiltinFunctionType, FunctionType, ModuleType
from typing import TYPE_CHECKING, Any, Final

from swarm.apps.functions import library_options
from swarm.apps.functions.privacy.source import describe_function
from swarm.apps.programs import reasons
from swarm.apps.programs.encoding.definitions import Reduced
from swarm.apps.programs.encoding.pickling import MAIN, is_definition, pickle_alone
from swarm.apps.programs.guest.batches import CHANGED_GLOBALS
from swarm.apps.programs.guest.layers import import_submodule, set_global
from swarm.apps.programs.imitation.definitions import Definitions
from swarm.apps.programs.imitation.effects import Effects, list_passed_changes
from swarm.apps.programs.imitation.libraries import Libraries
from swarm.apps.programs.imitation.library_sites import OPTIONS, Variable, list_module_uses
from swarm.apps.programs.imitation.sources import find_edited
from swarm.apps.programs.imitation.uses import Action, get_namespace
from swarm.apps.programs.keys.fingerprints import read_seeded_state
from swarm.apps.programs.names import unwrap_partial
from swarm.apps.programs.pickles.globals import Globals
from swarm.apps.programs.pickles.layers import Layer, LayerPickler
from swarm.apps.programs.pickles.own_modules import is_own
from swarm.apps.programs.pickles.snapshot import Global
from swarm.apps.programs.pickles.state import Step
from swarm.apps.programs.placement import Placement
from swarm.apps.programs.pool import PoolSettings
from swarm.apps.programs.reasons import NeedsThisMachine
from swarm.content.dropin_format import RUNNER
from swarm.errors import SwarmError
from swarm.system.text.paths import show_path

if TYPE_CHECKING:
    from swarm.apps.programs.job.swarms import OtherMachines

_TIMER_SIGNALS: Final = (signal.SIGALRM, signal.SIGPROF, signal.SIGVTALRM)


class Imitation:
    """The state that workers need beside the globals. If they cannot have it, calls stay here, or fail.

    Args:
        layers: Pickles the globals that are sent.
    """

    def __init__(self, pool: PoolSettings, swarm: OtherMachines, program: Globals, layers: LayerPickler) -> None:
        self._pool: Final = pool
        self._swarm: Final = swarm
        self._program: Final = program
        self._layers: Final = layers
        self._state: Final = layers.state
        self._search: Final = layers.state.search
        initializer = unwrap_partial(pool.processes.initializer)
        self._initializer: Final = initializer
        name = f"{getattr(initializer, '__module__', '')}.{getattr(initializer, '__qualname__', '')}"
        self._refuse: Final = pool.router.refuse
        self._libraries: Final = Libraries(program, swarm, name, pool.router)
        self._definitions: Final = Definitions(self._search, self._refuse)
        #: The effects of the functions that have been called, in order.
        self._effects: Final[dict[object, Effects]] = {}
        self._functions: Final[set[int]] = set()
        self._handlers: Final = dict(program.handlers)
        self._options: Final = dict(program.option_functions)
        self._imported: Final[set[str]] = set()
        self._changed: Final[set[str]] = set()

    def pickle_start(self) -> bytes:
        """Return the step that tells a worker whose rules to follow."""
        keeps_globals = self._pool.processes.is_loky and self._initializer is not None
        method = "spawn" if keeps_globals else self._pool.processes.start_method
        return pickle_alone(set_global, (RUNNER.module, "start_method", method))

    def check_calls(self) -> None:
        """Check the globals that have been pickled, and the functions that have been called.

        Raises:
            NeedsThisMachine: Workers would give other results.
        """
        if sys.flags.dev_mode:
            self._refuse(reasons.PYTHON_OPTION.about("-X dev"))
        if sys.flags.bytes_warning:
            self._refuse(reasons.PYTHON_OPTION.about("-b"))
        if difference := self._program.find_change(self._state):
            self._refuse(difference)
        with self._refuse_on_error():
            self._definitions.check_copies(self._layers.redefined)
            if not self._pool.processes.is_loky:
                self._definitions.check_reducers()
                self._check_effects()
        self._check_values()
        if not self._search.names.isdisjoint(("getsource", "getsourcelines")):
            self._refuse(reasons.OWN_SOURCE)
        if "current_process" in self._search.names and self._pool.processes.is_dill:
            self._refuse(reasons.PROCESS_NAME.about("multiprocess.current_process()"))
        if "_identity" in self._search.names and "current_process" in self._search.names:
            self._refuse(reasons.PROCESS_NAME.about("current_process()._identity"))

    def take_layers(self) -> Iterator[Layer]:
        """Yield the layers that must follow the globals. The bundle must have the modules of those.

        Raises:
            NeedsThisMachine: Workers would give other results.
        """
        steps: list[Step] = []
        if self._pool.processes.is_fork:
            if file := find_edited(self._swarm.project):
                self._refuse(reasons.EDITED_MODULE.about(show_path(file)))
            yield from self._list_imports()
            steps += (*self._list_handlers(), *self._list_held())
        with self._refuse_on_error():
            if self._pool.processes.is_loky:
                yield from self._list_changed()
            else:
                steps += (*self._list_options(), *self._definitions.list_registrations())
        if layer := self._layers.take_layer():
            yield layer
        for function, args in steps:
            yield Layer(self._layers.pickle_step(function, *args), [], [])
        if self._pool.processes.is_fork or self._program.script is not None:
            with self._refuse_on_error():
                if layer := self._libraries.take_layer(self._state):
                    yield layer

    @contextlib.contextmanager
    def _refuse_on_error(self) -> Iterator[None]:
        """Keep an unusual program from failing only because its source cannot be analysed."""
        try:
            yield
        except (NeedsThisMachine, SwarmError):
            raise
        except Exception as exc:  # noqa: BLE001 -- the program's objects may raise anything
            self._refuse(reasons.UNCHECKED_CODE.about(type(exc).__name__))

    def _check_values(self) -> None:
        """Check for state that no source shows, because compiled code keeps or changes it."""
        for key, value in self._search.values.items():
            if self._pool.processes.is_fork and id(value) in self._state.snapshot.filled_caches:
                self._refuse(reasons.FILLED_CACHE.about(key))

    def _check_effects(self) -> None:
        initializer = Effects(self._initializer)
        earlier = set(self._effects)
        seeded = _list_seeded(self._program, is_fork=self._pool.processes.is_fork)
        for key, function in list(self._program.state.search.called.items()):
            if key in earlier:
                continue
            effects = Effects(function)
            unseeded = [] if effects.has_seed or initializer.has_seed else sorted(effects.draws & seeded)
            if self._pool.processes.max_workers == 1:
                self._check_single_process(function, initializer, unseeded)
            else:
                self._check_reads(effects)
                for module in unseeded:
                    self._refuse(reasons.SEEDED_GENERATOR.about(module))
            self._check_views(effects)
            self._swarm.has_state |= self._leaves_state(effects)
            self._effects[key] = effects
        if self._effects.keys() != earlier:
            self._check_main_block(initializer)
            self._check_options(initializer)

    def _leaves_state(self, effects: Effects) -> bool:
        processes = self._pool.processes
        if not self._pool.options.places:
            return False
        if processes.initializer is not None or processes.max_workers == 1:
            return True
        return bool(effects.assigned or effects.changed)

    def _check_single_process(self, function: object, initializer: Effects, unseeded: list[str]) -> None:
        reachable = {one for one in self._search.values.values() if type(one) is FunctionType}
        effects = Effects(function, reachable - initializer.functions)  # the arguments may be functions
        kept = [*map(str, sorted(effects.assigned | effects.changed)), *unseeded]
        if initializer.has_seed and not effects.has_seed:
            kept.append("a random generator")
        if kept:
            self._refuse(reasons.SINGLE_PROCESS.about(kept[0]))

    def _check_views(self, effects: Effects) -> None:
        """Check for an array that calls change, and that shares its memory with another global. Copies would not."""
        numpy = get_namespace("numpy")
        values = self._search.values
        arrays = {key: value for key, value in values.items() if type(value) is numpy.get("ndarray")}
        for key in sorted((effects.changed | effects.assigned) & arrays.keys()):
            array = arrays[key]
            if any(one is not array and numpy["may_share_memory"](one, array) for one in arrays.values()):
                self._refuse(reasons.ARRAY_VIEW.about(key))

    def _check_main_block(self, initializer: Effects) -> None:
        """Check for a global that the main block has changed through a call. New interpreters skip that block."""
        script = self._program.script
        if script is None:
            return
        changed: set[Global] = set()
        for use in list_module_uses(MAIN):
            if use.action is Action.CALL and not use.function and script.is_guarded(use.line):
                module, path = use.locate(get_namespace(MAIN))
                effects = Effects(get_namespace(module).get(path[0]) if path else None)
                changed.update(effects.assigned, effects.changed, list_passed_changes(use, get_namespace(MAIN)))
        for effects in (initializer, *self._effects.values()):  # each process repeats these
            changed -= effects.assigned | effects.changed
        for key in sorted(changed & self._search.values.keys()):
            is_imported = key.module != MAIN or key.name in script.names
            if is_imported and type(self._search.values[key]) not in (FunctionType, ModuleType):
                self._refuse(reasons.DIVERGING_GLOBAL.about(key))

    def _check_options(self, initializer: Effects) -> None:
        """Check for a library's option that workers get, but that new interpreters may lack."""
        script = self._program.script
        if script is None:
            return
        functions = initializer.functions.union(*(one.functions for one in self._effects.values()))
        repeated = {function.__qualname__.partition(".")[0] for function in functions}
        for use in list_module_uses(MAIN):
            name = str(Variable(*use.locate(get_namespace(MAIN))))
            is_skipped = use.function not in repeated if use.function else script.is_guarded(use.line)
            package = name.partition(".")[0]
            if is_skipped and OPTIONS.match(name) and library_options.list_used([package], self._search.modules):
                self._refuse(reasons.DIVERGING_SETTING.about(name))

    def _check_reads(self, effects: Effects) -> None:
        """Check for a global that another function's calls have assigned. Workers have other processes than those."""
        for other in self._effects.values():
            if names := other.assigned & effects.read - effects.assigned:
                obstacle = reasons.ASSIGNED_GLOBAL.about(min(names))
                if self._pool.placement is Placement.BOTH:
                    self._refuse(obstacle)
                elif error := self._pool.router.reject("the program", obstacle):  # the own lane has run no such call
                    raise error

    def _list_changed(self) -> Iterator[Layer]:
        """Yield the step that names the globals which joblib's calls change. Workers restore those at any size."""
        functions = list(self._program.state.search.called.values())
        effects = list(map(Effects, functions))
        names = {key.name for one in effects for key in one.changed if key.module == MAIN}
        assigned = {key.name for one in effects for key in one.assigned if key.module == MAIN}
        if self._initializer is not None and names | assigned:  # restoring the globals would undo its work
            self._refuse(reasons.BATCH_GLOBAL.about(min(names | assigned)))
        if not names <= self._changed:
            self._changed.update(names)
            yield Layer(pickle_alone(set_global, (MAIN, CHANGED_GLOBALS, sorted(self._changed))), [], [])

    def _list_imports(self) -> Iterator[Layer]:
        """Yield the steps that import the program's loaded modules, so that no call repeats their effects."""
        for module in sorted(self._search.own_modules & self._search.list_loaded() - self._imported):
            self._imported.add(module)
            yield Layer(pickle_alone(import_submodule, (module,)), [], [])

    def _list_handlers(self) -> Iterator[Step]:
        """Yield the steps that install the handlers of signals, once calls can cause those."""
        names = self._search.names
        for number, handler in list(self._handlers.items()):
            is_timed = number in _TIMER_SIGNALS and not names.isdisjoint(("alarm", "setitimer"))
            is_raised = number.name in names and not names.isdisjoint(("raise_signal", "getpid", "pthread_kill"))
            if not (is_timed or (is_raised and is_own(str(getattr(handler, "__module__", None))))):
                continue
            del self._handlers[number]
            if self._has_only_code(handler):
                self._search.pickle_part(handler)
                yield signal.signal, (int(number), handler)
            else:
                self._refuse(reasons.SIGNAL_HANDLER.about(number.name))

    def _list_options(self) -> Iterator[Step]:
        """Yield the steps that set a library's options that are functions, when calls first use it."""
        for library in library_options.list_used(self._options, self._search.modules):
            options = self._options.pop(library)
            if name := next((name for name, value in options.items() if not self._has_only_code(value)), None):
                self._refuse(reasons.LIBRARY_OPTION.about(library, name))
            else:
                self._state.add_fingerprint(f"a function of {library}", self._search.pickle_part(options).data)
                yield from library_options.list_function_steps(library, options)

    def _has_only_code(self, value: Any) -> bool:
        """Return whether some functions can be sent without any further data, which could be secret."""
        if type(value) in (dict, tuple):
            return all(map(self._has_only_code, value.values() if type(value) is dict else value))
        if type(value) is BuiltinFunctionType and type(value.__self__) is str:  # such as "{:.2f}".format
            value = value.__self__
        if type(value) is str:
            return not self._swarm.settings.secrets.has_secret(value.encode(errors="replace"))
        if type(value) is not FunctionType:
            return value is None or (is_definition(value) and value.__module__ == "builtins")
        if value.__closure__ or not Effects(value).read <= self._search.values.keys():
            return False
        data = self._state.preview(Global(MAIN, ""), value)
        return data is not None and not any(
            map(self._swarm.settings.secrets.has_secret, (data, describe_function(value)))
        )

    def _list_held(self) -> Iterator[Step]:
        """Yield the steps that give a module's decorated functions their defaults, and what their closures hold.

        A worker replaces a global, but the function that its import has created would keep the original.
        """
        functions = [one for one in self._search.list_scanned() if id(one) not in self._functions]
        self._functions.update(map(id, functions))
        for function in functions:
            if is_own(str(function.__module__)) and (path := _find_path(function)):
                if path.endswith(".__wrapped__"):
                    yield from self._list_defaults(function, path)
                yield from self._list_cells(function, path)

    def _list_defaults(self, function: FunctionType, path: str) -> Iterator[Step]:
        """Pass on the defaults that the globals have under the name of a function's outermost wrapper."""
        for name in ("__defaults__", "__kwdefaults__"):
            key = Global(function.__module__, f"{function.__qualname__}.{name}")
            defaults = getattr(function, name)
            if defaults is None or defaults is not self._search.values.get(key):
                continue
            if self._state.preview(key, defaults):
                yield setattr, (Reduced(pkgutil.resolve_name, (path,)), name, defaults)

    def _list_cells(self, function: FunctionType, path: str) -> Iterator[Step]:
        closure = Reduced(pkgutil.resolve_name, (f"{path}.__closure__",))
        for index, cell in enumerate(function.__closure__ or ()):
            with contextlib.suppress(ValueError):  # it is empty
                if type(cell.cell_contents) in (bool, float, int) or self._add_held(cell.cell_contents):
                    yield setattr, (Reduced(operator.getitem, (closure, index)), "cell_contents", cell.cell_contents)

    def _add_held(self, value: object) -> bool:
        """Return whether an object in a closure is a global that workers get."""
        key = self._search.find_global(value)
        if key is None:
            return False
        data = self._state.preview(key, value)
        if data is None:  # workers have it as after an import
            return False
        if key not in self._search.values and self._swarm.settings.secrets.has_secret(data):
            self._refuse(reasons.SECRET_GLOBAL.about(key))
            return False
        self._search.add_global(*key)
        return True


def _list_seeded(program: Globals, *, is_fork: bool) -> set[str]:
    """Return the modules whose global generators the own processes would start with a seed."""
    script = program.script
    if script is None:  # a fork reseeds random, but not NumPy
        return {"numpy.random"} if is_fork and read_seeded_state() else set()
    seeded = set()
    for use in list_module_uses(MAIN):
        if use.action is Action.CALL and use.path[-1] == "seed" and not (use.function or script.is_guarded(use.line)):
            module, path = use.locate(get_namespace(MAIN))
            seeded.add(module if path == ("seed",) else "")
    return seeded


def _find_path(function: FunctionType) -> str | None:
    """Return the name by which a worker finds a function of an imported module, also within other decorators."""
    if function.__module__ == MAIN:
        return None
    path = f"{function.__module__}:{function.__qualname__}"
    with contextlib.suppress(AttributeError, ImportError, ValueError):
        while pkgutil.resolve_name(path) is not function:
            path += ".__wrapped__"
        return path
    return None
